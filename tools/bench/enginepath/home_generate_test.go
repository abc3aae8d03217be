package enginepath

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// generatedContext is that of all nodes in a generated home.
const generatedContext = 49152

// commonDevices has each as often as it should be drawn.
var commonDevices = []device{rtx4090, rtx4090, rtx3090, rtx3090, rtx3090, rtx5070Ti, rtx5070Ti, rtx4060Ti, rtx3060, rtx3060, rtx4060,
	strixHalo, m4Max, m4Pro, onlyCPU}

// generateHome draws the machines, the models, the work and the events of a seed.
func generateHome(seed int) home {
	w := newWorkload(seed)
	h := home{name: strconv.Itoa(seed), context: generatedContext, unseenKV: 2 << 30}
	for len(h.models) == 0 {
		h.machines = w.machines()
		h.models = w.models(h.machines)
	}
	used := h.models
	if h.needsSplit() {
		used = oneOf(w, used, used[1:])
	}
	h.entry = w.IntN(len(h.machines))
	people := w.people(used)
	h.people = func(workload) []agent { return people }
	for i := range h.machines {
		w.addEvents(&h, i)
	}
	slices.SortStableFunc(h.events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	return h
}

func (h *home) needsSplit() bool {
	return slices.ContainsFunc(h.models, func(m *model) bool { return !h.machines[h.machinesFor(m)[0]].device.holds(m) })
}

func oneOf[T any](w workload, choices ...T) T { return choices[w.IntN(len(choices))] }

func (w workload) seconds(least, most int) time.Duration {
	return time.Duration(w.between(least, most)) * time.Second
}

// machines are sorted by the time of a typical turn, the fastest first.
func (w workload) machines() (all []machineSpec) {
	gigabits := oneOf(w, 1, 1, 2.5, 10)
	for range oneOf(w, 2, 2, 2, 2, 3, 3, 3, 4, 5) {
		all = append(all, machineSpec{device: oneOf(w, commonDevices...), disk: oneOf(w, 0.5e9, 1e9, 3e9), gigabits: gigabits})
	}
	turn := func(m machineSpec) float64 { return 2000/m.device.prefill + 250/m.device.decode }
	slices.SortStableFunc(all, func(a, b machineSpec) int { return cmp.Compare(turn(a), turn(b)) })
	return all
}

// models are one to three that each fit on some GPU, the largest first, which is the default model.
// Some homes have only small GPUs, of which two hold model27B. Most of those use it, beside a small default model.
func (w workload) models(machines []machineSpec) []*model {
	var sizes []int64
	for _, m := range machines {
		sizes = append(sizes, m.device.memory)
	}
	slices.Sort(sizes)
	slices.Reverse(sizes)
	if sizes[0] <= 16<<30 && sizes[0]+sizes[1] >= 24<<30 && w.IntN(3) > 0 {
		return []*model{model8B, model27B}
	}
	largest := device{memory: sizes[0]}
	fitting := slices.DeleteFunc([]*model{model27B, model14B, model8B}, func(m *model) bool { return !largest.holds(m) })
	for count := oneOf(w, 1, 1, 2, 2, 3); len(fitting) > count; {
		i := 1 + w.IntN(len(fitting)-1)
		fitting = slices.Delete(fitting, i, i+1)
	}
	return fitting
}

// people are enough to use each model. The first begins at once, and the others within a minute.
func (w workload) people(models []*model) (all []agent) {
	for i := range max(len(models), oneOf(w, 1, 2, 2, 3)) {
		var a agent
		switch w.IntN(8) {
		case 0, 1, 2:
			a = w.coder(i, 0)
		case 3:
			a = w.coder(i, w.between(2, 3))
		case 4, 5:
			a = w.chat("chat", w.between(6, 12), oneOf(w, 100, 100, 8000))
		case 6:
			a = w.indexer(fmt.Sprint("lane", i+1), w.between(1, 3), 5)
		default:
			a = w.reader(4)
		}
		a.turns[0].pause = 0
		if i > 0 {
			a.turns[0].pause = w.seconds(0, 60)
		}
		a.model = models[i%len(models)]
		a.name += strconv.Itoa(i + 1)
		all = append(all, a)
	}
	return all
}

// coder gives a coding agent one task, and then a short one.
func (w workload) coder(number, subagents int) agent {
	a := agent{name: "coder", system: shortCoderPrompt, turns: []turn{w.turn(0, w.between(2000, 6000))}}
	a.turns = append(a.turns, w.task(fmt.Sprint("subagent", number+1), subagents)...)
	a.turns = append(a.turns, w.turn(20_000, w.between(100, 400)))
	a.turns = append(a.turns, w.toolSteps(1)...)
	return a.within(generatedContext)
}

// within ends a conversation, and those of its subagents, before the turn that would exceed a context.
func (a agent) within(context int) agent {
	const templateTokens = 32 // of a turn, at most
	tokens := a.system.tokens
	for i, t := range a.turns {
		if tokens += t.added + t.output + templateTokens; tokens > context {
			a.turns = a.turns[:i]
			break
		}
		for k, sub := range t.subagents {
			t.subagents[k] = sub.within(context)
		}
	}
	return a
}

// addEvents gives most machines an uneventful day. The clients' own stays on, and so does the fastest one
// for each model, so that every simple policy can do the work.
func (w workload) addEvents(h *home, i int) {
	m := &h.machines[i]
	isNeeded := i == h.entry || h.needsSplit() || slices.ContainsFunc(h.models, func(model *model) bool { return h.machinesFor(model)[0] == i })
	add := func(at time.Duration, what eventKind) { h.events = append(h.events, event{at, i, what}) }
	kind, at := w.IntN(10), w.seconds(20, 120)
	switch {
	case kind == 0 && !isNeeded:
		add(beforeWork, goesOff)
		add(at, comesOn)
	case kind == 1 && !isNeeded:
		add(at, goesOff)
	case kind == 2 && m.device.memory > 0:
		add(at, gameBegins)
		add(at+w.seconds(60, 300), gameEnds)
	case kind == 3 && m.device.memory > 0:
		m.history = startsWithOtherModel
		add(beforeWork, gameBegins)
		add(at+w.seconds(0, 300), gameEnds)
	case kind == 4:
		m.history = startsWithOtherModel
	}
}

// describe is a few lines about a generated home.
func (h *home) describe(people []agent) string {
	var text strings.Builder
	for i, m := range h.machines {
		fmt.Fprintf(&text, "  n%d: %s, disk %g GB/s, %g Gbit/s", i+1, m.device.name, m.disk/1e9, m.gigabits)
		if m.history != nil {
			text.WriteString(", has no model loaded")
		}
		if i == h.entry {
			text.WriteString(", takes the requests")
		}
		for _, e := range h.events {
			if e.machine == i {
				fmt.Fprintf(&text, ", %s at %.0f s", e.what, e.at.Seconds())
			}
		}
		text.WriteString("\n")
	}
	for _, a := range people {
		fmt.Fprintf(&text, "  %s uses %s from %.0f s\n", a.name, a.model.name, a.turns[0].pause.Seconds())
	}
	return text.String()
}
