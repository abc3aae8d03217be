package sim_test

import (
	"testing"
	"time"

	"tandem/scheduler/sim"
)

func TestQueuedRequestsTakeTheFirstFreeSlot(t *testing.T) {
	arrivals := []sim.Arrival{prompt(0, 100, 1, 10_000), prompt(time.Second, 200, 1, 300)}
	for i := range 4 {
		arrivals = append(arrivals, prompt(2*time.Second, uint64(300+i), 1, 10))
	}
	each := replay(t, sim.Scenario{Nodes: "2xRTX3090", Slots: 1}, arrivals...)
	for i, r := range each[2:] {
		if r.Node == each[0].Node || r.TTFTMs > 10_000 {
			t.Errorf("request %d ran on node %d after %.0f ms", i, r.Node, r.TTFTMs)
		}
	}
}
