package fair_test

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/node/internal/fair"
	"tandem/scheduler/sim"
)

// The simulator cannot import this package, and has its own copy of the rule for one client.
func TestTheSimulatorServesItsQueueInTheSameOrder(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		arrivals := []sim.Arrival{{Input: 1000, Output: 1}} // holds the only slot while the others queue
		var tickets []*fair.Ticket
		for range 40 {
			input := 1 + random.IntN(200)*random.IntN(200)
			arrivals = append(arrivals, sim.Arrival{Input: input, Output: 1})
			tickets = append(tickets, &fair.Ticket{Cost: (input-1)/16 + 512})
		}
		var order fair.Order
		var want []int
		for waiting := slices.Clone(tickets); len(waiting) > 0; {
			next := order.Next(waiting)
			order.Serve(waiting, next)
			want = append(want, slices.Index(tickets, next))
			waiting = slices.DeleteFunc(waiting, func(w *fair.Ticket) bool { return w == next })
		}

		options, err := sim.Scenario{Nodes: "1xRTX3090", Slots: 1}.Over(sim.Default()).Options(arrivals, 0)
		if err != nil {
			t.Fatal(err)
		}
		options.Each = true
		result, err := sim.Run(t.Context(), options)
		if err != nil {
			t.Fatal(err)
		}
		queued := result.Each[1:]
		got := slices.SortedFunc(slices.Values(want), func(a, b int) int { return cmp.Compare(queued[a].TTFTMs, queued[b].TTFTMs) })
		if !slices.Equal(got, want) || slices.IsSorted(want) {
			t.Errorf("seed %d: the simulator served %v, want %v, in which some pass", seed, got, want)
		}
	}
}
