package scheduler_test

import (
	"math"
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// deskAndAttic are two equal nodes, of which desk is decoding one response.
func deskAndAttic(paceAlone, paceBeside float64) scheduler.State {
	s := scheduler.State{Entry: "desk"}
	for _, id := range []member.ID{"attic", "desk"} {
		s.Nodes = append(s.Nodes, scheduler.Node{ID: id, Name: string(id), State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, Slots: 4,
			PrefillRate: scheduler.Figure{Value: 1000}, Decode: []scheduler.Pace{{Streams: 1, Ms: paceAlone}, {Streams: 2, Ms: paceBeside}}}}})
	}
	s.Nodes[1].Models[0].Running = 1
	return s
}

func TestTheWorkedExampleOfTheCost(t *testing.T) {
	d, err := scheduler.Place(deskAndAttic(20, 25), scheduler.Request{Model: "m", Tokens: 10_000, Expected: 200, BlockTokens: 100,
		Holdings: []scheduler.Holding{{Node: "desk", Run: 80, Resident: 80}}})
	if err != nil || math.Round(d.Scores[0].Cost) != 11_201 || math.Round(d.Scores[1].Cost) != 3950 {
		t.Errorf("%+v, %v", d.Scores, err)
	}
}

// The first case is the worked example of conversation.go. Prefilling the whole prompt on attic takes 40 s.
func TestLaterTurns(t *testing.T) {
	attic := func(s *scheduler.State) *scheduler.Model { return &s.Nodes[0].Models[0] }
	for _, c := range []struct {
		name           string
		change         func(*scheduler.State, *scheduler.Conversation)
		node, prefetch member.ID
		laterOnDeskMs  float64
	}{
		{"they outweigh a move", func(*scheduler.State, *scheduler.Conversation) {}, "attic", "", 48_000},
		{"too few are left", func(_ *scheduler.State, v *scheduler.Conversation) { v.LaterTurns = 2 }, "desk", "", 16_000},
		{"the KV can go ahead", func(_ *scheduler.State, v *scheduler.Conversation) { v.MayPrefetch = true }, "desk", "attic", 37.0/18*8000 + 3000},
		{"so can the load", func(s *scheduler.State, v *scheduler.Conversation) { v.MayPrefetch, attic(s).LoadMs = true, 17_000 }, "desk", "attic", 54.0/18*8000 + 3000},
		{"unless it takes far longer than they gain", func(s *scheduler.State, v *scheduler.Conversation) { v.MayPrefetch, attic(s).LoadMs = true, 160_000 }, "desk", "", 48_000},
		{"an upstream cannot prefetch", func(s *scheduler.State, v *scheduler.Conversation) { v.MayPrefetch, s.Nodes[0].Upstream = true, true }, "attic", "", 48_000},
		{"nor can a node without a cache", func(s *scheduler.State, v *scheduler.Conversation) { v.MayPrefetch, s.Nodes[0].PrefixBytes = true, -1 }, "attic", "", 48_000},
		{"the neighbour is a coincidence", func(_ *scheduler.State, v *scheduler.Conversation) { v.Neighbours = nil }, "desk", "", 0},
		{"the neighbour has left", func(s *scheduler.State, _ *scheduler.Conversation) { s.Nodes[1].Models[0].Running = 0 }, "desk", "", 0},
		{"the other node is busy too", func(s *scheduler.State, _ *scheduler.Conversation) { attic(s).Running = 1 }, "desk", "", 0},
		{"the other node is much slower", func(s *scheduler.State, _ *scheduler.Conversation) {
			attic(s).Decode = []scheduler.Pace{{Streams: 1, Ms: 100}}
		}, "desk", "", 0},
		{"the cluster is crowded", func(_ *scheduler.State, v *scheduler.Conversation) { v.Others = 4 }, "desk", "", 0},
		{"no node is woken", func(s *scheduler.State, _ *scheduler.Conversation) {
			s.Nodes[0].State, s.Nodes[0].WakeMs = member.Sleeping, 1
		}, "desk", "", 0},
		{"a model in use that loads slowly is not evicted", func(s *scheduler.State, _ *scheduler.Conversation) {
			attic(s).LoadMs, attic(s).Evicts = 1, []scheduler.Occupant{{Name: "other", Demand: 0.01, LoadMs: 30_000}}
		}, "desk", "", 0},
		{"one that loads quickly is", func(s *scheduler.State, v *scheduler.Conversation) {
			v.LaterTurns = 12
			attic(s).LoadMs, attic(s).Evicts = 1, []scheduler.Occupant{{Name: "other", Demand: 0.01, GPUBytes: 15 * gib, LoadMs: 2000}}
		}, "attic", "", 96_000 - (12*2001 - 4001)}, // twelve swaps, less what the term "evict" has of them
		{"but not if a swap takes longer than a turn gains", func(s *scheduler.State, _ *scheduler.Conversation) {
			attic(s).LoadMs, attic(s).Evicts = 6000, []scheduler.Occupant{{Name: "other", Demand: 0.01, LoadMs: 6000}}
		}, "desk", "", 0},
		{"an unused one is", func(s *scheduler.State, _ *scheduler.Conversation) {
			attic(s).LoadMs, attic(s).Evicts = 1, []scheduler.Occupant{{Name: "other"}}
		}, "attic", "", 48_000},
		{"the other node is busy with another model", func(s *scheduler.State, _ *scheduler.Conversation) {
			s.Nodes[0].Models = append(s.Nodes[0].Models, scheduler.Model{Name: "other", Running: 1})
		}, "desk", "", 0},
		{"a game holds the other GPU", func(s *scheduler.State, _ *scheduler.Conversation) { attic(s).LoadMs, attic(s).GPUTaken = 1, true }, "desk", "", 0},
		{"a measured rate is a fifth off", func(s *scheduler.State, _ *scheduler.Conversation) {
			s.Nodes[1].Models[0].Running = 0
			attic(s).PrefillRate.Value = 1200
		}, "desk", "", 0},
		{"also beside a third node that is far better, but busy", func(s *scheduler.State, _ *scheduler.Conversation) {
			s.Nodes[1].Models[0].Running = 0
			attic(s).Decode = []scheduler.Pace{{Streams: 1, Ms: 30}}
			shed := scheduler.Model{Name: "m", Ready: true, Slots: 1, Running: 1, PrefillRate: attic(s).PrefillRate, Decode: []scheduler.Pace{{Streams: 1, Ms: 20}}}
			s.Nodes = append(s.Nodes, scheduler.Node{ID: "shed", State: member.Alive, Models: []scheduler.Model{shed}})
		}, "desk", "", 0},
		{"an idle node is twice as fast", func(s *scheduler.State, v *scheduler.Conversation) {
			s.Nodes[1].Models[0].Running, v.MayPrefetch = 0, true
			attic(s).PrefillRate.Value, attic(s).Decode = 2000, []scheduler.Pace{{Streams: 1, Ms: 17.5}}
		}, "desk", "attic", 17.0/10*5000 + 1500},
	} {
		s := deskAndAttic(35, 40)
		r := scheduler.Request{Model: "m", Tokens: 40_000, Expected: 200, BlockTokens: 100, BytesPerToken: 1, Holdings: []scheduler.Holding{{Node: "desk", Run: 370, Resident: 370}},
			Conversation: scheduler.Conversation{Turns: 3, LaterTurns: 6, TurnTokens: 3000, Others: 1, Node: "desk", Neighbours: map[member.ID]float64{"desk": 1}}}
		c.change(&s, &r.Conversation)
		d, err := scheduler.Place(s, r)
		if err != nil {
			t.Fatal(c.name, err)
		}
		if later := d.Scores[1].LaterMs; d.Node != c.node || d.Prefetch != c.prefetch || math.Abs(later-c.laterOnDeskMs) > 1 {
			t.Errorf("%s: later turns cost %.0f ms on desk, want %.0f; %s", c.name, later, c.laterOnDeskMs, d.Reason)
		}
	}
}

// attic decodes a third faster and prefills half as fast. It gets this prompt quickly only because desk has
// cached most of it, which is no gain for later turns.
func TestACachedPromptPromisesNoFasterRemotePrefills(t *testing.T) {
	s := deskAndAttic(40, 45)
	s.Transfers = true
	s.Nodes[1].Models[0].Running = 0
	attic := &s.Nodes[0].Models[0]
	attic.PrefillRate.Value = 500
	attic.Decode = []scheduler.Pace{{Streams: 1, Ms: 30}}
	d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 40_000, Expected: 200, BlockTokens: 100, BytesPerToken: 1,
		Holdings:     []scheduler.Holding{{Node: "desk", Run: 370, Resident: 370}},
		Conversation: scheduler.Conversation{Turns: 3, LaterTurns: 12, TurnTokens: 3000, Node: "desk"}})
	if err != nil || d.Node != "desk" || d.Scores[1].LaterMs != 0 {
		t.Errorf("%s, %+v, %v", d.Reason, d.Scores, err)
	}
}
