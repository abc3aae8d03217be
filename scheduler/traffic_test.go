package scheduler_test

import (
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// enginePair has two idle, equal engines that prefill 1,000 tokens/s, and a prompt of 4,100 tokens.
// With transfers, moving its KV takes 41 ms.
func enginePair(transfers bool) (scheduler.State, scheduler.Request) {
	s := scheduler.State{Entry: nodeID(0), Transfers: transfers}
	for i := range 2 {
		s.Nodes = append(s.Nodes, scheduler.Node{ID: nodeID(i), State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, Slots: 4,
			PrefillRate: scheduler.Figure{Value: 1000}, Decode: []scheduler.Pace{{Streams: 1, Ms: 10}}, SlotMs: scheduler.Figure{Value: 2000}}}})
	}
	s.Links = []scheduler.Link{{A: nodeID(0), B: nodeID(1), Goodput: scheduler.Figure{Value: 1e8}, RTTMs: scheduler.Figure{Value: 0.2}}}
	return s, scheduler.Request{Model: "m", Tokens: 4100, BlockTokens: 100, BytesPerToken: 1000}
}

func TestRecentTrafficOfAnEngine(t *testing.T) {
	for name, c := range map[string]struct {
		transfers  bool
		blocks     int // that the first node has
		uses, busy float64
		want       int
	}{
		"a new conversation avoids the busy node":             {busy: 0.2, want: 1},
		"a conversation stays":                                {blocks: 40, uses: 1, busy: 0.9},
		"its own earlier turns are no reason to fetch its KV": {transfers: true, blocks: 40, uses: 1, busy: 0.2},
		"a popular prefix is copied to relieve a busy node":   {blocks: 40, uses: 6, busy: 0.9, want: 1},
		"a popular prefix is not copied for a little traffic": {blocks: 40, uses: 6, busy: 0.1},
	} {
		s, r := enginePair(c.transfers)
		r.Holdings = []scheduler.Holding{{Node: nodeID(0), Run: c.blocks, Resident: c.blocks, Uses: c.uses}}
		r.Queues = []scheduler.Queue{{Node: nodeID(0), Arrivals: 0.2, Busy: c.busy}}
		if d, err := scheduler.Place(s, r); err != nil || d.Node != nodeID(c.want) {
			t.Errorf("%s: %s, %v", name, d.Reason, err)
		}
	}
}

func TestAvoidingABusyNodeIsExplainedAsInterference(t *testing.T) {
	s, r := enginePair(false)
	r.Queues = []scheduler.Queue{{Node: nodeID(0), Arrivals: 0.2, Busy: 0.2}}
	if d, err := scheduler.Place(s, r); err != nil || !strings.Contains(d.Reason, ": less interference; ") {
		t.Errorf("%s, %v", d.Reason, err)
	}
}

// Such a node declines, which would leave the whole prompt to the slow one.
func TestANodeThatMustWaitForAnEngineIsAskedForNoPrefill(t *testing.T) {
	for _, crowded := range []bool{false, true} {
		s, r := enginePair(true)
		s.Nodes[0].Models[0].PrefillRate.Value = 25
		fast := &s.Nodes[1]
		fast.Models[0].PrefillRate.Value = 10_000
		fast.Models[0].LoadMs = 1000
		fast.Models[0].Crowded = crowded
		d, err := scheduler.Source(s, r, nodeID(0))
		if err != nil || (d.Source == fast.ID) == crowded {
			t.Errorf("crowded %v: %s, %v", crowded, d.Reason, err)
		}
	}
}

func TestAPrefillNodeWithoutAFreeSlotIsAskedOnlyInThatRole(t *testing.T) {
	for _, c := range []struct {
		role    member.Role
		running int
		asked   bool
	}{{member.Hybrid, 3, true}, {member.Hybrid, 4, false}, {member.Prefill, 4, true}} {
		s, r := enginePair(true)
		fast := &s.Nodes[1]
		fast.Role = c.role
		fast.Models[0].Running = c.running
		fast.Models[0].PrefillRate.Value = 10_000
		d, err := scheduler.Source(s, r, nodeID(0))
		if err != nil || (d.Source == fast.ID) != c.asked {
			t.Errorf("%+v: %s, %v", c, d.Reason, err)
		}
	}
}
