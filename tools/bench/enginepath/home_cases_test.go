package enginepath

import (
	"slices"
	"testing"
	"time"

	"tandem/internal/need"
)

func shortChat(turns int) agent {
	return agent{name: "a", system: chatPrompt, turns: slices.Repeat([]turn{{pause: 10 * time.Second, added: 100, output: 200}}, turns)}
}

// twoAgents keep each other waiting if they share a machine.
func twoAgents() []agent {
	turns := slices.Repeat([]turn{{pause: time.Second, added: 3500, output: 200}}, 14)
	return []agent{{name: "a", system: subagentPrompt, turns: turns}, {name: "b", system: subagentPrompt, turns: turns}}
}

func playsWithOtherModel(m *machine) {
	startsWithOtherModel(m)
	m.startGame()
}

// The slow server answers the first turn, while the desktop loads the model.
func TestTheModelGoesAheadOfAMovingChat(t *testing.T) {
	need.Slow(t)
	h := home{machines: []machineSpec{{device: rtx3090, history: startsWithOtherModel}, miniPC}, entry: 1}
	if got := h.run(t, []agent{shortChat(4)}, byTandem); !slices.Equal(got.requests, []int{3, 1}) {
		t.Errorf("the desktop and the server answered %v turns, want three and one", got.requests)
	}
}

func TestWorkStaysAwayFromAGame(t *testing.T) {
	need.Slow(t)
	longPrompt := agent{name: "a", system: coderPrompt, turns: []turn{{added: 2000, output: 100}}}
	for name, c := range map[string]struct {
		other  machineSpec
		people []agent
	}{
		"a chat on a slow machine":        {miniPC, []agent{shortChat(12)}},
		"two agents on an equal card":     {free3090, twoAgents()},
		"a long prompt on a slow machine": {machineSpec{device: m4Max}, []agent{longPrompt}},
	} {
		t.Run(name, func(t *testing.T) {
			h := home{machines: []machineSpec{{device: rtx3090, history: playsWithOtherModel}, c.other}, entry: 1}
			if got := h.run(t, c.people, byTandem); got.requests[0] > 0 {
				t.Errorf("the desktop answered %d turns during a game", got.requests[0])
			}
		})
	}
}

// The fast card comes back while a conversation runs on the slow machine, whose KV it cannot use.
func TestAPrefetchToAnotherKVFormatCounts(t *testing.T) {
	need.Slow(t)
	otherFormat := func(m *machine) {
		m.Spec.Flags += " --kv-type q8_0"
		m.startMeasured()
	}
	h := home{machines: []machineSpec{{device: rtx3090, history: otherFormat}, miniPC}, entry: 1,
		events: []event{{beforeWork, 0, goesOff}, {200 * time.Second, 0, comesOn}}}
	a := shortChat(10)
	a.system.tokens = 60_000
	if got := h.run(t, []agent{a}, byTandem); got.requests[0] < 4 {
		t.Errorf("the card and the server answered %v turns, want at least four on the card", got.requests)
	}
}

// The first chat runs on the Mac, since its model does not fit the entry node's card. The copy
// there only tokenizes, and gives way to the second model.
func TestASecondModelTakesTheIdleCard(t *testing.T) {
	need.Slow(t)
	h := home{machines: []machineSpec{{device: rtx5070Ti}, {device: m4Max}}, models: []*model{model27B, model14B}, context: generatedContext, unseenKV: 2 << 30}
	first, second := shortChat(6), shortChat(4)
	second.name = "b"
	second.model = model14B
	second.turns[0].pause = time.Minute
	if got := h.run(t, []agent{first, second}, byTandem); !slices.Equal(got.requests, []int{4, 6}) {
		t.Errorf("the card and the Mac answered %v turns, want the second chat's four and the first's six", got.requests)
	}
}

// The two models do not fit on the card together, but its disk loads them in seconds.
func TestTwoModelsTakeTurnsOnTheFastCard(t *testing.T) {
	need.Slow(t)
	h := home{machines: []machineSpec{{device: rtx4090, disk: 3e9}, {device: m4Pro}}, entry: 1, models: []*model{model27B, model8B}, context: generatedContext, unseenKV: 2 << 30}
	coder := agent{name: "b", model: model8B, system: shortCoderPrompt, turns: slices.Repeat([]turn{{pause: 2 * time.Second, added: 3000, output: 200}}, 8)}
	coder.turns[0].pause = 20 * time.Second
	if got := h.run(t, []agent{shortChat(4), coder}, byTandem); got.requests[1] > 1 {
		t.Errorf("the card and the Mac answered %v turns, want at most one on the Mac", got.requests)
	}
}

func TestGeneratedHomesRepeatAndVary(t *testing.T) {
	seen, splits := map[string]bool{}, 0
	const count = 200
	for seed := range count {
		h, again := generateHome(seed), generateHome(seed)
		text := h.describe(h.people(workload{}))
		if text != again.describe(again.people(workload{})) || len(h.machines) < 2 || len(h.machines) > 5 || len(h.models) > 3 {
			t.Fatalf("home %d differs between two calls, or is out of bounds:\n%s", seed, text)
		}
		seen[text] = true
		if h.needsSplit() {
			splits++
		}
	}
	if len(seen) != count || splits == 0 {
		t.Errorf("%d of %d homes differ, and %d need a split", len(seen), count, splits)
	}
}
