package scheduler_test

import (
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// queuedHere has two equal nodes of one slot. On the first, one request runs and the one in question
// waits; the second is idle.
func queuedHere() (scheduler.State, scheduler.Request) {
	s := scheduler.State{Entry: nodeID(0)}
	for i := range 2 {
		s.Nodes = append(s.Nodes, scheduler.Node{ID: nodeID(i), State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, Slots: 1,
			PrefillRate: scheduler.Figure{Value: 1000}, Decode: []scheduler.Pace{{Streams: 1, Ms: 10}}, SlotMs: scheduler.Figure{Value: 2000}}}})
	}
	here := &s.Nodes[0].Models[0]
	here.Running, here.Queued, here.QueueMax, here.Waiting = 1, 1, 1, 10_000
	return s, scheduler.Request{Model: "m", Tokens: 10_000, BlockTokens: 100, BytesPerToken: 1000,
		Queues: []scheduler.Queue{{Node: nodeID(0), Requests: -1, Tokens: -10_000}, {Node: nodeID(1)}}}
}

func TestMove(t *testing.T) {
	type change func(s *scheduler.State, other *scheduler.Model, r *scheduler.Request)
	cached := func(predicted int, stalled time.Duration) change {
		return func(_ *scheduler.State, _ *scheduler.Model, r *scheduler.Request) {
			r.Holdings = []scheduler.Holding{{Node: nodeID(0), Run: 99, Resident: 99 - predicted, Predicted: predicted}}
			r.Queues[0].Stalled = stalled
		}
	}
	busy := func(stalled time.Duration) change {
		return func(_ *scheduler.State, other *scheduler.Model, r *scheduler.Request) {
			other.Running, r.Queues[0].Stalled, r.Queues[1].Stalled = 1, time.Minute, stalled
		}
	}
	for name, c := range map[string]struct {
		change change
		moves  bool
	}{
		"a free slot":                    {cached(99, 0), true},
		"its KV is here":                 {cached(0, 0), false},
		"its KV is behind a long one":    {cached(0, 20*time.Second), true},
		"the other frees slots":          {busy(0), true},
		"the other is stalled too":       {busy(time.Minute), false},
		"the other would load the model": {func(_ *scheduler.State, other *scheduler.Model, _ *scheduler.Request) { other.LoadMs = 1 }, false},
		"the other is much slower":       {func(_ *scheduler.State, other *scheduler.Model, _ *scheduler.Request) { other.PrefillRate.Value = 500 }, false},
		"the other's context is short":   {func(_ *scheduler.State, other *scheduler.Model, _ *scheduler.Request) { other.Context = 8192 }, false},
		"the other sleeps":               {func(s *scheduler.State, _ *scheduler.Model, _ *scheduler.Request) { s.Nodes[1].State = member.Sleeping }, false},
		"the other is excluded":          {func(_ *scheduler.State, _ *scheduler.Model, r *scheduler.Request) { r.Exclude = []member.ID{nodeID(1)} }, false},
	} {
		s, r := queuedHere()
		c.change(&s, &s.Nodes[1].Models[0], &r)
		if to := scheduler.Move(s, r); (to == nodeID(1)) != c.moves || to == nodeID(0) {
			t.Errorf("%s: it moves to %q", name, to)
		}
	}
}

// A request that has moved does not move back while nothing else changes, and Move leaves its input alone.
func TestMovesDoNotOscillate(t *testing.T) {
	moves := 0
	for seed := range uint64(2000) {
		build := func(at int) (scheduler.State, scheduler.Request) {
			random := rand.New(rand.NewPCG(seed, 1))
			s, r := queuedHere()
			s.Entry, r.Tokens = nodeID(at), 1+random.IntN(20_000)
			for i := range s.Nodes {
				m := &s.Nodes[i].Models[0]
				m.Running, m.Queued, m.QueueMax, m.Waiting = 1, random.IntN(4), 8, random.IntN(10_000)
				m.PrefillRate.Value, m.SlotMs.Value = 100+5000*random.Float64(), 20_000*random.Float64()
				r.Queues[i] = scheduler.Queue{Node: nodeID(i), Stalled: time.Duration(random.IntN(60)) * time.Second}
			}
			s.Nodes[at].Models[0].Queued++
			r.Queues[at].Requests = -1
			return s, r
		}
		s, r := build(0)
		to := scheduler.Move(s, r)
		if sameState, sameRequest := build(0); !reflect.DeepEqual(s, sameState) || !reflect.DeepEqual(r, sameRequest) {
			t.Fatalf("seed %d: Move changed its input", seed)
		}
		if to == "" {
			continue
		}
		moves++
		if back := scheduler.Move(build(1)); back != "" {
			t.Errorf("seed %d: the request moves back", seed)
		}
	}
	if moves < 100 {
		t.Errorf("only %d requests moved", moves)
	}
}

func TestNewConversationAvoidsABusyServer(t *testing.T) {
	s, r := queuedHere()
	s.Entry, s.Nodes[0].Models[0] = "", s.Nodes[1].Models[0]
	r.Queues = []scheduler.Queue{{Node: nodeID(0), Arrivals: 0.2, Busy: 0.3}}
	for r.Seed = range 10 {
		if d, err := scheduler.Place(s, r); err != nil || d.Node != nodeID(1) || d.Queued {
			t.Errorf("%s, %v", d.Reason, err)
		}
	}
}

func TestNodeWithoutACacheFetchesNothing(t *testing.T) {
	for prefixBytes, fetches := range map[int64]bool{0: true, -1: false} {
		s, r := queuedHere()
		s.Transfers, s.Nodes[1].PrefixBytes = true, prefixBytes
		r.Holdings = []scheduler.Holding{{Node: nodeID(0), Run: 99, RAM: 99, FromRAM: 99}}
		if d, err := scheduler.Source(s, r, nodeID(1)); err != nil || (len(d.Fetch) > 0) != fetches {
			t.Errorf("PrefixBytes %d: %v, %v", prefixBytes, d.Fetch, err)
		}
	}
}

func TestIdleServerGetsAPopularPrefix(t *testing.T) {
	for popular, want := range map[int]member.ID{0: nodeID(0), 4000: nodeID(1)} {
		s, r := queuedHere()
		s.Entry, s.Nodes[0].Models[0] = "", s.Nodes[1].Models[0]
		s.Nodes[0].Upstream, s.Nodes[1].Upstream = true, true
		r.Tokens, r.Holdings = 9000, []scheduler.Holding{{Node: nodeID(0), Run: 40, Resident: 40}}
		r.Queues = []scheduler.Queue{{Node: nodeID(0), Busy: 0.7, Popular: popular}, {Node: nodeID(1), Popular: popular}}
		if d, err := scheduler.Place(s, r); err != nil || d.Node != want {
			t.Errorf("with %d popular tokens: %s, %v", popular, d.Reason, err)
		}
	}
}
