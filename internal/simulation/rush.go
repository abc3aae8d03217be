package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

// answeredAfterMove counts the responses whose request changed its queue.
const answeredAfterMove = "answered-after-a-move"

// rushRequests is more than the slots of two machines, and fewer than the queue of one.
const rushRequests = 24

// addRush gives half of the households two bursts of requests for one model. The first loads it on
// several machines, and the second is queued there when another step comes. It has its own random
// numbers, so that the rest of a seed's schedule does not depend on it.
func (g *generator) addRush(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 2))
	shared := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || len(m.On) < 2 })
	if len(shared) == 0 || len(g.events) == 0 || g.oneIn(2) {
		return
	}
	model, step := pick(g, shared).Name, pick(g, g.events).at
	for _, before := range []time.Duration{time.Minute, g.between(0, 8*time.Second)} {
		for range rushRequests {
			s := Step{Do: Ask, Node: g.node(), Model: model, Value: g.Int64N(1 << 20)}
			if g.oneIn(10) {
				s.Do = Abandon
			}
			g.events = append(g.events, event{max(step-before, 0) + g.between(0, time.Second), s})
		}
	}
}
