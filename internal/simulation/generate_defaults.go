package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// firstDefaultSeed is the first seed whose schedule has stories about the default model.
	firstDefaultSeed = 2001
	// The heavy model is larger than one such GPU, and fits on two.
	heavyLayers, heavyGPUMiB = 7, 112
	// judgedTime is long enough for the defaults to be checked after a change.
	judgedTime = grace + 20*time.Second
)

// beginDefaults may start a schedule with an upgrade from 0.6.0, and give its first two machines GPUs
// over which a heavy model is split. It has its own random numbers, as addUpkeep does.
func (g *generator) beginDefaults(seed uint64) {
	if seed < firstDefaultSeed {
		return
	}
	defer func(r *rand.Rand) { g.Rand = r }(g.Rand)
	g.Rand = rand.New(rand.NewPCG(seed, 641))
	g.heavy = len(g.Machines) <= smallHousehold && g.oneIn(2)
	for i := range g.Machines {
		if m := &g.Machines[i]; g.heavy && (i < 2 || m.GPUMiB > 0) {
			m.GPUMiB = heavyGPUMiB
		}
	}
	if g.oneIn(2) {
		trial := pick(g, g.chatModels())
		g.then(Step{Do: Ask, Node: trial.On[0], Model: trial.Name})
		g.then(Step{Do: UpgradeFrom6, Node: trial.On[0], Model: trial.Name})
		g.askAfter(judgedTime, trial)
	}
}

func (g *generator) chatModels() []Model {
	return slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Imported })
}

// askAfter ends a wait with a step, before which the defaults are checked.
func (g *generator) askAfter(wait time.Duration, m Model) {
	g.now += wait
	g.then(Step{Do: Ask, Node: g.node(), Model: m.Name, Value: g.Int64N(1 << 20)})
}

// addDefaults has the owner choose a default, and then pause machines, remove copies and upgrade from 0.7.0.
func (g *generator) addDefaults(seed uint64) {
	if seed < firstDefaultSeed {
		return
	}
	g.Rand = rand.New(rand.NewPCG(seed, 647))
	for _, e := range g.events {
		g.now = max(g.now, e.at+newsTime)
	}
	m := pick(g, g.chatModels())
	if g.heavy { // no earlier step concerns it, because each of its copies takes real time
		m = Model{Name: "heavy", Layers: heavyLayers, Heavy: true, On: []string{g.Machines[0].Name}}
		g.Models = append(g.Models, m)
	}
	g.then(Step{Do: SetDefault, Node: g.node(), Model: m.Name})
	g.askAfter(judgedTime, m)

	// Each of the first two machines has a stage, if the model is split.
	outage := pick(g, [][2]Action{{Pause, Unpause}, {Pause, Unpause}, {Shutdown, Start}, {CutPower, Start}})
	stage := pick(g, g.Machines[:2]).Name
	g.then(Step{Do: outage[0], Node: stage})
	g.askAfter(g.between(20*time.Second, grace), m)
	g.then(Step{Do: outage[1], Node: stage})

	if !m.Heavy {
		g.then(Step{Do: RemoveCopy, Node: g.otherThan(m.On[0]), Model: m.Name})
	}
	if g.oneIn(2) {
		g.then(Step{Do: UpgradeFrom7, Node: stage})
	}
	if !m.Heavy {
		g.wait()
		g.then(Step{Do: Update, Node: m.On[0], Model: m.Name})
	}
	g.askAfter(judgedTime, m)
}
