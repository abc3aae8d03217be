package enginepath

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"time"
)

// A home is some machines and the work of the people who use them.
type home struct {
	name     string
	machines []machineSpec // the fastest first
	entry    int           // the machine to which clients of a cluster connect
	people   func(w workload) []agent
	models   []*model // the default one first; nil: model27B
	context  int      // 0: modelContext
	unseenKV int64    // GPU memory that nodes do not get, since the models' headers understate their KV
	events   []event  // in order
}

var (
	free3090 = machineSpec{device: rtx3090}
	free4090 = machineSpec{device: rtx4090}
	free3060 = machineSpec{device: twoRTX3060}
	miniPC   = machineSpec{device: strixHalo}
)

var homes = []home{
	{name: "alone", machines: []machineSpec{free4090, free3090},
		people: func(w workload) []agent { return w.coders(1, 0) }},
	{name: "two-people", machines: []machineSpec{free3090, free3090},
		people: func(w workload) []agent { return w.coders(2, 0) }},
	{name: "subagents", machines: []machineSpec{free4090, free3090},
		people: func(w workload) []agent { return w.coders(1, 3) }},
	{name: "three-equal", machines: []machineSpec{free3090, free3090, free3090},
		people: func(w workload) []agent { return w.coders(3, 0) }},
	{name: "slow-reader", machines: []machineSpec{free3090, miniPC}, entry: 1,
		people: func(w workload) []agent { return w.coders(2, 0) }},
	{name: "indexing", machines: []machineSpec{free4090, free3090},
		people: func(w workload) []agent { return []agent{w.indexer("lane", 2, 12), w.chat("chat", 10, 12000)} }},
	{name: "desktop", machines: []machineSpec{{device: rtx3090, history: startsWithOtherModel}, miniPC}, entry: 1,
		people: func(w workload) []agent { return []agent{w.chat("chat", 16, 100)} }},
	{name: "game", machines: []machineSpec{{device: rtx3090, history: loadsDuringGame}},
		people: func(w workload) []agent { return []agent{w.chat("chat", 16, 100)} }},
	{name: "busy-card", machines: []machineSpec{{device: rtx3090, history: measuredAt(0.2)}, free3060}, entry: 1,
		people: func(w workload) []agent { return w.coders(1, 0) }},
	{name: "long-prompts", machines: []machineSpec{free3090, {device: rtx3090, history: measuredAt(0.6)}},
		people: func(w workload) []agent { return []agent{w.reader(8)} }},
	{name: "full-cache", machines: []machineSpec{free3090},
		people: func(w workload) []agent { return []agent{w.secondSession()} }},
}

// An agent is one conversation. It sends a turn only after the previous response has ended.
type agent struct {
	name   string
	model  *model // nil: that of its parent, or the default one
	system systemPrompt
	turns  []turn
}

// Equal system prompts have the same text.
type systemPrompt struct{ id, tokens int }

var (
	coderPrompt    = systemPrompt{1, 20480}
	subagentPrompt = systemPrompt{2, 8192}
	chatPrompt     = systemPrompt{3, 200}
	indexerPrompt  = systemPrompt{4, 300}
	// shortCoderPrompt lets a session fit into generatedContext.
	shortCoderPrompt = systemPrompt{5, 10240}
)

type turn struct {
	pause         time.Duration // for tools, or for the person
	subagents     []agent       // run side by side after the pause; the turn waits for all
	fresh         bool          // the turn drops the earlier ones
	added, output int           // tokens
}

// workload draws the agents of one seed.
type workload struct{ *rand.Rand }

func newWorkload(seed int) workload { return workload{rand.New(rand.NewPCG(uint64(seed), 0))} }

func (w workload) between(least, most int) int { return least + w.IntN(most-least+1) }

// turn follows a pause of so many milliseconds, and adds so many tokens.
func (w workload) turn(pauseMs, added int) turn {
	return turn{pause: time.Duration(pauseMs) * time.Millisecond, added: added, output: w.between(60, 400)}
}

func (w workload) toolSteps(count int) (turns []turn) {
	for range count {
		turns = append(turns, w.turn(w.between(500, 3000), w.between(500, 4000)))
	}
	return turns
}

// coders are people with the same coding agent, who start up to a minute apart. Each gives it two tasks.
func (w workload) coders(count, subagents int) (all []agent) {
	for i := range count {
		a := agent{name: fmt.Sprint("coder", i+1), system: coderPrompt}
		a.turns = append(a.turns, w.turn(i*w.between(10_000, 60_000), w.between(6000, 10000)))
		a.turns = append(a.turns, w.task(a.name+"a", subagents)...)
		a.turns = append(a.turns, w.turn(20_000, w.between(100, 400)))
		a.turns = append(a.turns, w.task(a.name+"b", subagents)...)
		all = append(all, a)
	}
	return all
}

func (w workload) task(name string, subagents int) []turn {
	turns := w.toolSteps(4)
	if subagents > 0 {
		turns = append(turns, w.delegation(name, subagents))
	}
	return append(turns, w.toolSteps(3)...)
}

// delegation is a turn that has the results of subagents, which each read some files.
func (w workload) delegation(name string, subagents int) turn {
	results := w.turn(0, w.between(1500, 3000))
	for i := range subagents {
		sub := agent{name: fmt.Sprint(name, i+1), system: subagentPrompt, turns: []turn{w.turn(50*i, w.between(300, 800))}}
		for range w.between(3, 6) {
			sub.turns = append(sub.turns, w.turn(w.between(200, 1000), w.between(2000, 8000)))
		}
		results.subagents = append(results.subagents, sub)
	}
	return results
}

// secondSession fills the RAM tier with one session, and then begins another with subagents.
func (w workload) secondSession() agent {
	a := w.coders(1, 0)[0]
	first := w.turn(20_000, w.between(6000, 10000))
	first.fresh = true
	a.turns = append(a.turns, first)
	a.turns = append(a.turns, w.task("subagent", 3)...)
	return a
}

// chat is short questions, of which the first brings a text of so many tokens.
func (w workload) chat(name string, turns, text int) agent {
	a := agent{name: name, system: chatPrompt, turns: []turn{w.turn(w.between(0, 5000), text)}}
	for range turns - 1 {
		a.turns = append(a.turns, w.turn(w.between(5000, 15_000), w.between(20, 200)))
	}
	return a
}

// indexer has documents summarized, in lanes that each take one at a time. None is used again.
func (w workload) indexer(name string, lanes, documents int) agent {
	last := w.turn(0, 2000)
	for i := range lanes {
		lane := agent{name: fmt.Sprint(name, i+1), system: indexerPrompt}
		for range documents {
			lane.turns = append(lane.turns, turn{pause: 50 * time.Millisecond, fresh: true, added: w.between(4000, 16000), output: w.between(40, 80)})
		}
		last.subagents = append(last.subagents, lane)
	}
	return agent{name: "indexer", system: indexerPrompt, turns: []turn{last}}
}

// reader asks one question about each of some long documents.
func (w workload) reader(documents int) agent {
	a := agent{name: "reader", system: chatPrompt}
	for range documents {
		a.turns = append(a.turns, turn{pause: 5 * time.Second, fresh: true, added: w.between(15_000, 30_000), output: w.between(60, 120)})
	}
	return a
}

// lowerBound is the mean time of the people if no request waits for another, every token is computed
// once, all machines share each prefill over an instant link, and the fastest one decodes.
func (h home) lowerBound(people []agent) (seconds float64) {
	ideal := map[*model]idealMachine{}
	for _, m := range h.withDefaults().models {
		ideal[m] = h.idealMachine(m)
	}
	for _, a := range people {
		seconds += ideal[cmp.Or(a.model, model27B)].seconds(a) - a.turns[0].pause.Seconds()
	}
	return seconds / float64(len(people))
}

func (h home) idealMachine(m *model) idealMachine {
	ideal := idealMachine{worker: h.machines[0].device.worker(m), known: map[systemPrompt]bool{}}
	for _, spec := range h.machines[1:] {
		other := spec.device.worker(m)
		ideal.PrefillRate += other.PrefillRate
		ideal.StepMs = min(ideal.StepMs, other.StepMs)
		ideal.ContextMs = min(ideal.ContextMs, other.ContextMs)
	}
	return ideal
}

type idealMachine struct {
	worker
	known map[systemPrompt]bool // only the first agent with each pays for it
}

func (m idealMachine) seconds(a agent) (total float64) {
	context := a.system.tokens
	for _, t := range a.turns {
		slowest := 0.0
		for _, sub := range t.subagents {
			slowest = max(slowest, m.seconds(sub))
		}
		if !m.known[a.system] {
			total += m.prefillSeconds(0, a.system.tokens)
			m.known[a.system] = true
		}
		if t.fresh {
			context = a.system.tokens
		}
		total += t.pause.Seconds() + slowest + m.prefillSeconds(context, t.added)
		context += t.added
		total += float64(t.output-1) * (m.StepMs + m.ContextMs*float64(context)) / 1000
		context += t.output
	}
	return total
}

func (w worker) prefillSeconds(from, tokens int) float64 {
	return float64(tokens) / w.PrefillRate * (1 + w.slope*(float64(from)+float64(tokens)/2))
}
