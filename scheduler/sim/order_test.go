package sim_test

import (
	"testing"
	"time"

	"tandem/scheduler/sim"
)

// prompt has so many blocks of 512 tokens, whose names begin at first.
func prompt(at time.Duration, first uint64, blocks, output int) sim.Arrival {
	a := sim.Arrival{At: at, Input: blocks * 512, Output: output}
	for i := range uint64(blocks) {
		a.Blocks = append(a.Blocks, first+i)
	}
	return a
}

func replay(t *testing.T, s sim.Scenario, arrivals ...sim.Arrival) []sim.Request {
	t.Helper()
	s.Transfers, s.Entries = "off", 1
	o, err := s.Over(sim.Default()).Options(arrivals, 512)
	if err != nil {
		t.Fatal(err)
	}
	o.Each = true
	return run(t, o).Each
}

// Dynamo 1.6.1 counts a block that running requests share once, so it prefills the document once.
func TestDynamoKeepsRequestsOnOneDocumentTogether(t *testing.T) {
	arrivals := []sim.Arrival{prompt(0, 100, 32, 6000)}
	for i := range 7 {
		a := prompt(time.Duration(10+4*i)*time.Second, 200, 16, 6000)
		a.Input, a.Blocks = a.Input+9, append(a.Blocks, uint64(1000+i))
		arrivals = append(arrivals, a)
	}
	each := replay(t, sim.Scenario{Nodes: "2xRTX3090", Policies: []string{"dynamo"}}, arrivals...)
	for i, r := range each[1:] {
		if r.Node == each[0].Node {
			t.Errorf("request %d on the document went to the node of the other prompt", i+1)
		}
	}
}

func TestAShortPromptSharesStepsWithALongOne(t *testing.T) {
	for steps, wantFirst := range map[string]bool{"mixed": true, "fcfs": false} {
		each := replay(t, sim.Scenario{Nodes: "1xRTX3090", Steps: steps}, prompt(0, 100, 32, 1), prompt(time.Millisecond, 200, 2, 1))
		if long, short := each[0].TTFTMs, each[1].TTFTMs; (short < long/4) != wantFirst {
			t.Errorf("%s: TTFT %.0f ms for the short prompt, %.0f ms for the long one", steps, short, long)
		}
	}
}

func TestConcurrentPromptsComputeACommonPrefixOnce(t *testing.T) {
	for _, steps := range []string{"mixed", "fcfs"} {
		each := replay(t, sim.Scenario{Nodes: "1xRTX3090", Steps: steps}, prompt(0, 100, 16, 1), prompt(time.Millisecond, 100, 18, 1))
		if each[0].Computed != 16*512 || each[1].Computed != 2*512 {
			t.Errorf("%s: computed %d and %d tokens, want %d and %d", steps, each[0].Computed, each[1].Computed, 16*512, 2*512)
		}
	}
}
