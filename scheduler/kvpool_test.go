package scheduler_test

import (
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// Node 0 is faster, and runs one request of 24,000 tokens in a pool of 32,000.
func TestPlaceCountsFreeTokens(t *testing.T) {
	running := chainOf(nil, 1, 24000/64)
	for _, tc := range []struct {
		name           string
		tokens, shared int
		want           member.ID
	}{
		{"it fits", 2000, 0, nodeID(0)},
		{"it would wait for rows", 12000, 0, nodeID(1)},
		{"it shares the rows of the running one", 25000, len(running), nodeID(0)},
	} {
		c := newCluster(t, 2)
		c.nodes[0].say(scheduler.Stored, scheduler.Resident, running)
		s := scheduler.State{Entry: nodeID(0)}
		for i, rate := range []float64{5000, 1000} {
			m := scheduler.Model{Name: "m", Ready: true, Slots: 4, PrefillRate: scheduler.Figure{Value: rate},
				Decode: []scheduler.Pace{{Streams: 1, Ms: 10}}, SlotMs: scheduler.Figure{Value: 60000}}
			if i == 0 {
				m.SharesKV, m.KVFree, m.Running, m.Active = true, 8000, 1, 24000
			}
			s.Nodes = append(s.Nodes, scheduler.Node{ID: nodeID(i), State: member.Alive, Models: []scheduler.Model{m}})
		}
		d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: tc.tokens, BlockTokens: 64, BytesPerToken: 1 << 20, Expected: 32,
			Holdings: c.index.Match(running[:tc.shared], c.now)})
		if err != nil || d.Node != tc.want || d.Queued {
			t.Errorf("%s: placed on %s, queued %v: %v", tc.name, d.Node, d.Queued, err)
		}
	}
}
