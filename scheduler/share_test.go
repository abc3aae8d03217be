package scheduler

import (
	"slices"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/sharing"
)

// sharingPair is two RTX 3090s with a hybrid 27B model on 1 GbE, and a cold prompt.
func sharingPair() (State, Request) {
	m := Model{Name: "m", Ready: true, Context: 65536, Slots: 4, PrefillRate: Figure{Value: 1200}, Decode: []Pace{{1, 25}},
		Sharing: sharing.Engine{Layers: 64, Width: 5120, Batch: 512, StateEvery: 8192}}
	s := State{Entry: "a", Transfers: true, Links: []Link{{A: "a", B: "b", Goodput: Figure{Value: 115e6}}},
		Nodes: []Node{{ID: "a", State: member.Alive, Models: []Model{m}}, {ID: "b", State: member.Alive, Models: []Model{m}}}}
	return s, Request{Model: "m", Tokens: 32768, BlockTokens: 64, BytesPerToken: 64 << 10, StateBytes: 150 << 20}
}

func TestTheCutFollowsSpeedsAndLink(t *testing.T) {
	for _, c := range []struct {
		rate, goodput float64
		cut           int
	}{{1200, 1150e6, 32}, {600, 1150e6, 21}, {2000, 1150e6, 40}, {1200, 115e6, 25}} {
		s, r := sharingPair()
		s.Nodes[1].Models[0].PrefillRate.Value = c.rate
		s.Links[0].Goodput.Value = c.goodput
		if d, err := Source(s, r, "a"); err != nil || d.Ways[0].Kind != Shared || d.Shares[0].Cut != c.cut || len(d.Fetch) > 0 || d.Source != "a" {
			t.Errorf("%+v: %s, %v", c, d.Reason, err)
		}
	}
}

func TestASlowLinkCutsJustBeforeALayerWithRows(t *testing.T) {
	for every, cut := range map[int]int{4: 27, 0: 26, -1: 26, 1: 26, 65: 26} {
		s, r := sharingPair()
		s.Links[0].Goodput.Value = 118e6
		for i := range s.Nodes {
			s.Nodes[i].Models[0].Sharing.RowsEvery = every
		}
		if d, err := Source(s, r, "a"); err != nil || len(d.Shares) == 0 || d.Shares[0].Cut != cut {
			t.Errorf("rows in one of %d layers: got %+v, want the cut %d: %v", every, d.Shares, cut, err)
		}
	}
}

func TestAPromptThatIsTooShortToPayCanStillBeSharedOnRequest(t *testing.T) {
	for tokens, chunk := range map[int]int{900: 256, 200: 64, 191: 0} {
		s, r := sharingPair()
		r.Tokens = tokens
		d, err := Source(s, r, "a")
		if err != nil || d.Shares != nil || slices.ContainsFunc(d.Ways, func(w Way) bool { return w.Kind == Shared }) {
			t.Errorf("%d tokens: the router compares %+v, %v", tokens, d.Ways, err)
		}
		if got := append(d.ShortShares, Share{})[0].Chunk; got != chunk {
			t.Errorf("%d tokens: chunks of %d, want %d", tokens, got, chunk)
		}
	}
}

func TestAFetchPrecedesASharedPrefill(t *testing.T) {
	s, r := sharingPair()
	s.Links[0].Goodput.Value *= 10
	r.Holdings = []Holding{{Node: "b", Run: 100, FromRAM: 100}}
	if d, err := Source(s, r, "a"); err != nil || d.Ways[0].Kind != Shared || len(d.Fetch) != 1 || d.Fetch[0].Made || d.Cached != 6400 {
		t.Errorf("%+v, %v", d, err)
	}
}

func TestWhoIsNotAskedToShare(t *testing.T) {
	for name, change := range map[string]func(s *State, helper *Model, r *Request){
		"older":           func(_ *State, m *Model, _ *Request) { m.Sharing = sharing.Engine{} },
		"another engine":  func(_ *State, m *Model, _ *Request) { m.Sharing.Build = "stock" },
		"slow":            func(_ *State, m *Model, _ *Request) { m.PrefillRate.Value /= 10 },
		"busy":            func(_ *State, m *Model, _ *Request) { m.Sent = 1 },
		"short context":   func(_ *State, m *Model, _ *Request) { m.Context = 8192 },
		"failed":          func(_ *State, m *Model, _ *Request) { m.PromptFaults.Count = 1 },
		"another model":   func(s *State, _ *Model, _ *Request) { s.Nodes[1].Models = append(s.Nodes[1].Models, Model{Running: 1}) },
		"asleep":          func(s *State, _ *Model, _ *Request) { s.Nodes[1].State = member.Sleeping },
		"a second user":   func(s *State, _ *Model, _ *Request) { s.Nodes[0].Models[0].Running = 1 },
		"100 Mbit/s":      func(s *State, _ *Model, _ *Request) { s.Links[0].Goodput.Value /= 10 },
		"unmeasured link": func(s *State, _ *Model, _ *Request) { s.Links = nil },
		"--disagg never":  func(s *State, _ *Model, _ *Request) { s.Disagg = DisaggNever },
		"short prompt":    func(_ *State, _ *Model, r *Request) { r.Tokens = 1600 },
		"lacks the prefix": func(_ *State, _ *Model, r *Request) {
			r.Holdings = []Holding{{Node: "a", Run: 400, FromRAM: 400}}
		},
	} {
		s, r := sharingPair()
		change(&s, &s.Nodes[1].Models[0], &r)
		if d, err := Source(s, r, "a"); err != nil || len(d.Ways) > 0 && d.Ways[0].Kind == Shared {
			t.Errorf("%s: %s, %v", name, d.Reason, err)
		}
	}
}

// The planner loads a helper exactly if the router would then use it.
func TestPlannerAndRouterAgreeOnAHelper(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(router *Node, planner *ClusterNode)
		helps  bool
	}{
		{"an equal node", func(*Node, *ClusterNode) {}, true},
		{"one without the file", func(_ *Node, p *ClusterNode) { p.Files = nil }, true},
		{"a slow one", func(r *Node, p *ClusterNode) {
			r.Models[0].PrefillRate.Value, p.Files[0].Speed.PrefillRate.Value = 100, 100
		}, false},
		{"a short context", func(r *Node, p *ClusterNode) { r.Models[0].Context, p.Files[0].Speed.Context = 8192, 8192 }, false},
		{"the role decode", func(r *Node, p *ClusterNode) { r.Role, r.Fixed, p.DecodeOnly = member.Decode, true, true }, false},
		{"overlapping GPUs", func(r *Node, p *ClusterNode) { r.Models[0].Sharing, p.Files[0].NoSharing = sharing.Engine{}, true }, false},
		{"such GPUs without the file", func(r *Node, p *ClusterNode) {
			r.Models[0].Sharing, p.Files, p.SeveralGPUs = sharing.Engine{}, nil, true
		}, false},
	} {
		s, r := sharingPair()
		const size = 16 << 30
		file := ClusterFile{Name: "m", Digest: "m", Size: size, GPUBytes: size}
		owner, helper := file, file
		owner.Speed, owner.Slots, owner.Demand, owner.RowBytes, owner.StateBytes = s.Nodes[0].Models[0], 4, 0.1, r.BytesPerToken, r.StateBytes
		helper.Speed.Context = owner.Speed.Context
		node := func(id member.ID, f ClusterFile) ClusterNode {
			return ClusterNode{ID: id, Shares: true, Memory: Memory{HostBytes: 2 * size, GPUBytes: 2 * size}, Disk: 9 * size, Budget: 9 * size, Files: []ClusterFile{f}}
		}
		in := ClusterInput{Nodes: []ClusterNode{node("a", owner), node("b", helper)}, Links: s.Links,
			Expected: []Expectation{{Digest: "m", Recent: PlanLoad{Requests: 5, PromptTokens: 5 * float64(r.Tokens)}}}}
		in.Nodes[0].Memory.Residents = []Occupant{{Name: "m", Digest: "m", Kind: OccupantModel, GPUBytes: size, Demand: 0.1}}
		c.change(&s.Nodes[1], &in.Nodes[1])

		d, err := Source(s, r, "a")
		plan := PlanCluster(in)
		if routed, planned := len(d.Ways) > 0 && d.Ways[0].Kind == Shared, plan.On("b", "m") != nil; err != nil || routed != c.helps || planned != c.helps {
			t.Errorf("%s: the router shares: %v; the planner loads: %v; %v", c.name, routed, planned, err)
		}
	}
}
