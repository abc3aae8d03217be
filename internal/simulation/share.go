package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// answeredShared counts the responses for which a shared prefill was chosen.
const answeredShared = "answered-with-a-shared-prefill"

const (
	// documentSeeds is the first Value of a request whose prompt is long and new.
	documentSeeds = 1 << 40
	// sharingLayers is the depth of the fake engine of a machine with Shares.
	sharingLayers = 12
	documents     = 6
)

func document(seed int64) string {
	return strings.Repeat(fmt.Sprintf("%07d ", seed-documentSeeds), 230)
}

// addDocuments ends half of the schedules with one user's long prompts for a model with two replicas, some
// of which meet a fault. It has its own random numbers, so that the rest of a seed's schedule does not
// depend on it.
func (g *generator) addDocuments(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 88))
	models := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Whole || len(m.On) < 2 })
	if seed < firstUpkeepSeed || len(models) == 0 || g.oneIn(2) {
		return
	}
	for i := range g.Machines {
		g.Machines[i].Shares = !g.oneIn(8)
	}
	for _, e := range g.events {
		g.now = max(g.now, e.at+newsTime)
	}
	m := slices.MinFunc(models, func(a, b Model) int { return a.Layers - b.Layers })
	g.then(Step{Do: Pin, Node: g.node(), Model: m.Name, Value: 2})
	for range documents {
		g.now += time.Minute
		g.at(0, Step{Do: Ask, Node: g.node(), Model: m.Name, Value: documentSeeds + g.Int64N(1<<20)})
		if g.oneIn(3) {
			fault, victim := pick(g, [][2]Action{{Kill, Start}, {Freeze, Thaw}, {Unplug, MendLink}, {Pause, Unpause}}), pick(g, m.On)
			g.at(g.between(0, time.Second), Step{Do: fault[0], Node: victim})
			g.at(10*time.Second, Step{Do: fault[1], Node: victim})
		}
	}
}
