package scheduler_test

import (
	"slices"
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// crowdedHomes has a model that fits on both nodes where two others, which only a has, need the room.
func crowdedHomes() scheduler.ClusterInput {
	file := func(name string, bytes int64) scheduler.ClusterFile {
		return scheduler.ClusterFile{Name: name, Digest: name, Size: bytes, HostBytes: bytes, Demand: 0.01}
	}
	resident := func(name string, bytes int64) scheduler.Occupant {
		return scheduler.Occupant{Name: name, Digest: name, Kind: scheduler.OccupantModel, HostBytes: bytes}
	}
	return scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{
		{ID: "a", Files: []scheduler.ClusterFile{file("chat", 8), file("task", 3), file("coder", 3)},
			Memory: scheduler.Memory{HostBytes: 12, Residents: []scheduler.Occupant{resident("chat", 8), resident("task", 3)}}},
		{ID: "b", Files: []scheduler.ClusterFile{file("chat", 8)}, Memory: scheduler.Memory{HostBytes: 16}},
	}}
}

func TestHomesMoveTheModelThatFitsElsewhere(t *testing.T) {
	homes := scheduler.PlanCluster(crowdedHomes()).Homes
	if chat := homes.Of("chat"); chat == nil || chat.Parts[0].Node != "b" || !chat.Due || !slices.Equal(homes.HeldOn("a"), []string{"coder", "task"}) {
		t.Errorf("%+v", homes)
	}
}

func TestJobLeavesPromisedMemoryAlone(t *testing.T) {
	s := scheduler.State{Entry: "b", Nodes: []scheduler.Node{
		{ID: "b", State: member.Alive, Models: []scheduler.Model{{Name: "task", Ready: true, LoadMs: 10}}}}}
	r := scheduler.Request{Model: "task", Tokens: 10, Pooled: true, Job: &scheduler.Job{RemainingMs: 1e6}}
	if _, err := scheduler.Place(s, r); err != nil {
		t.Fatal(err)
	}
	r.Home = scheduler.PlanCluster(crowdedHomes()).Homes.Of("task") // chat is due at b
	if d, err := scheduler.Place(s, r); err == nil {
		t.Errorf("it loads on %s", d.Node)
	}
}

func TestHomesFollowResidents(t *testing.T) {
	in := crowdedHomes()
	in.Previous = scheduler.PlanCluster(in)
	in.Nodes[0].Memory.HostBytes = 14
	if chat := scheduler.PlanCluster(in).Homes.Of("chat"); chat == nil || chat.Parts[0].Node != "a" || chat.Due {
		t.Errorf("%+v", chat)
	}
}

func TestHomeOfAPipelineHasAllItsStages(t *testing.T) {
	file := scheduler.ClusterFile{Name: "m", Digest: "m", Size: 12, Stages: 2, Split: []scheduler.StageModel{scheduler.EvenStageModel(12, 12, 0)}}
	reported := []scheduler.Occupant{{Digest: "m", Kind: scheduler.OccupantPipeline}, {Digest: "m", Kind: scheduler.OccupantStage, HostBytes: 6}}
	home := scheduler.PlanCluster(scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{
		{ID: "a", Files: []scheduler.ClusterFile{file}, Memory: scheduler.Memory{HostBytes: 8, Residents: reported}},
		{ID: "b", Memory: scheduler.Memory{HostBytes: 8}}, // its report does not show its stage yet
	}}).Homes.Of("m")
	if home == nil || len(home.Parts) != 3 {
		t.Errorf("got %+v, want a head and two stages", home)
	}
}

func TestNoHomes(t *testing.T) {
	for name, change := range map[string]func(a, b *scheduler.ClusterNode){
		"too little memory": func(_, b *scheduler.ClusterNode) { b.Memory.HostBytes = 7 },
		"keep_alive":        func(a, _ *scheduler.ClusterNode) { a.Memory.Residents[0].Held = true },
		"an older node":     func(_, b *scheduler.ClusterNode) { b.Legacy = true },
		"one model each":    func(a, _ *scheduler.ClusterNode) { a.MaxModels = 1 },
	} {
		in := crowdedHomes()
		change(&in.Nodes[0], &in.Nodes[1])
		if homes := scheduler.PlanCluster(in).Homes; len(homes) > 0 {
			t.Errorf("%s: %+v", name, homes)
		}
	}
}

func TestOnlyASmallModelGetsAHomeOnACPU(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for name, c := range map[string]struct {
		size, gpu int64
		want      member.ID // "": no homes
	}{
		"both fit on the GPU":        {300 * mib, 24 * gib, "gpu"},
		"the CPU beats a swap":       {300 * mib, 20 * gib, "cpu"},
		"a swap beats a turn on CPU": {8 * gib, 20 * gib, ""},
	} {
		onGPU := func(name string, size int64) scheduler.ClusterFile {
			return scheduler.ClusterFile{Name: name, Digest: name, Size: size, GPUBytes: size, Demand: 0.01}
		}
		onCPU := func(name string, size int64) scheduler.ClusterFile {
			return scheduler.ClusterFile{Name: name, Digest: name, Size: size, HostBytes: size}
		}
		homes := scheduler.PlanCluster(scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{
			{ID: "cpu", Files: []scheduler.ClusterFile{onCPU("large", 20*gib), onCPU("other", c.size)}, Memory: scheduler.Memory{HostBytes: 64 * gib}},
			{ID: "gpu", Files: []scheduler.ClusterFile{onGPU("large", 20*gib), onGPU("other", c.size)}, Memory: scheduler.Memory{HostBytes: 64 * gib, GPUBytes: c.gpu}},
		}}).Homes
		if c.want == "" {
			if len(homes) > 0 {
				t.Errorf("%s: %+v", name, homes)
			}
			continue
		}
		large, other := homes.Of("large"), homes.Of("other")
		if large == nil || other == nil || large.Parts[0].Node != "gpu" || other.Parts[0].Node != c.want {
			t.Errorf("%s: %+v", name, homes)
		}
	}
}

func TestPlacementKeepsHomes(t *testing.T) {
	victim := []scheduler.Occupant{{Name: "other", Kind: scheduler.OccupantModel, Planned: true, Demand: 0.001}}
	unused := []scheduler.Occupant{{Name: "other", Kind: scheduler.OccupantModel, Planned: true}}
	awayFromHome := []scheduler.Occupant{{Name: "other", Kind: scheduler.OccupantModel, Demand: 0.001}}
	for _, tt := range []struct {
		evicts  []scheduler.Occupant
		due     bool
		exclude []member.ID
		want    member.ID
	}{{nil, false, nil, "a"}, {nil, true, nil, "b"}, {victim, false, nil, "b"}, {victim, true, []member.ID{"b"}, "a"},
		{unused, false, nil, "a"}, {awayFromHome, false, nil, "a"}} {
		s := scheduler.State{Entry: "a", Nodes: []scheduler.Node{
			{ID: "a", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: 1000, Evicts: tt.evicts}}},
			{ID: "b", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: 9000}}},
		}}
		home := &scheduler.Home{Parts: []scheduler.HomePart{{Node: "b"}}, Due: tt.due}
		if d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 10, Home: home, Exclude: tt.exclude}); err != nil || d.Node != tt.want {
			t.Errorf("%+v: %s, %v", tt, d.Node, err)
		}
	}
}

// The card holds a model at its home. The home of m is the Mac, where the prompt takes ten times as long.
func TestOnlyAFasterSwapTakesAnotherModelsHome(t *testing.T) {
	for _, tt := range []struct {
		tokens    int
		macLoadMs float64
		turns     scheduler.Conversation
		want      member.ID
	}{
		{tokens: 20_000, macLoadMs: 5000, want: "card"},
		{tokens: 20_000, want: "card"},
		{tokens: 1000, want: "mac"},
		{tokens: 1000, macLoadMs: 60_000, want: "mac"},
		{tokens: 1000, turns: scheduler.Conversation{LaterTurns: 20, TurnTokens: 8000}, want: "mac"},
		{tokens: 1000, turns: scheduler.Conversation{Turns: 2, LaterTurns: 12, TurnTokens: 8000}, want: "card"},
		{tokens: 1000, turns: scheduler.Conversation{Turns: 2, LaterTurns: 12, TurnTokens: 2000}, want: "mac"},
	} {
		chat := scheduler.Occupant{Name: "chat", Kind: scheduler.OccupantModel, Planned: true, Demand: 0.01, GPUBytes: 15 * gib, LoadMs: 7000}
		s := scheduler.State{Entry: "card", Nodes: []scheduler.Node{
			{ID: "card", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: 2000, Evicts: []scheduler.Occupant{chat}, PrefillRate: scheduler.Figure{Value: 4000}}}},
			{ID: "mac", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: tt.macLoadMs, PrefillRate: scheduler.Figure{Value: 400}}}},
		}}
		home := &scheduler.Home{Parts: []scheduler.HomePart{{Node: "mac"}}}
		r := scheduler.Request{Model: "m", Tokens: tt.tokens, Home: home, Conversation: tt.turns}
		if d, err := scheduler.Place(s, r); err != nil || d.Node != tt.want {
			t.Errorf("%+v: %s, %v", tt, d.Reason, err)
		}
	}
}

// Each request for m finds its home in use. If it always swapped with the reranker instead, that would never end.
func TestAUsualWaitAtHomeIsNoReasonToSwap(t *testing.T) {
	for responseMs, want := range map[float64]member.ID{0: "home", 12_000: "home", 300_000: "other"} {
		reranker := scheduler.Occupant{Name: "reranker", Kind: scheduler.OccupantModel, Planned: true, Demand: 0.01, HostBytes: gib, LoadMs: 500}
		chat := scheduler.Occupant{Name: "chat", Kind: scheduler.OccupantModel, Busy: true, Demand: 0.01, HostBytes: gib, LoadMs: 4000}
		home := scheduler.Node{ID: "home", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: 1000, Crowded: true, Evicts: []scheduler.Occupant{chat}}}}
		if responseMs > 0 { // otherwise it has only just ended
			home.Models = append(home.Models, scheduler.Model{Name: "chat", Ready: true, Running: 1, Slots: 1, SlotMs: scheduler.Figure{Value: responseMs}})
		}
		other := scheduler.Node{ID: "other", State: member.Alive, Models: []scheduler.Model{{Name: "m", Ready: true, LoadMs: 1000, Evicts: []scheduler.Occupant{reranker}}}}
		r := scheduler.Request{Model: "m", Tokens: 50, Expected: 6, Home: &scheduler.Home{Parts: []scheduler.HomePart{{Node: "home"}}, Due: true}}
		if d, err := scheduler.Place(scheduler.State{Entry: "other", Nodes: []scheduler.Node{home, other}}, r); err != nil || d.Node != want {
			t.Errorf("beside a response of %.0f ms: %s, %v", responseMs, d.Reason, err)
		}
	}
}

func TestHomeOfAPipelineHasLegalCutsAndBuffers(t *testing.T) {
	for name, c := range map[string]struct {
		cuts []int
		ram  int64 // of the GPU node
		fits bool
	}{"a cut that fits": {[]int{6}, 1, true}, "none that fits": {[]int{2, 10}, 1, false}, "no RAM for buffers": {[]int{6}, 0, false}} {
		m := scheduler.EvenStageModel(12, 12, 0)
		m.Cuts, m.Buffers, m.Host = c.cuts, 1, make([]int64, 12)
		file := scheduler.ClusterFile{Name: "m", Digest: "m", Size: 12, Split: []scheduler.StageModel{m}}
		homes := scheduler.PlanCluster(scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{
			{ID: "a", Files: []scheduler.ClusterFile{file}, Memory: scheduler.Memory{HostBytes: 8}},
			{ID: "b", Memory: scheduler.Memory{HostBytes: c.ram, GPUBytes: 8}},
		}}).Homes
		if (homes.Of("m") != nil) != c.fits {
			t.Errorf("%s: %+v", name, homes)
		}
	}
}

func TestPinsDoNotTradeNodes(t *testing.T) {
	pin := func(name string, node member.ID) scheduler.Placement {
		return scheduler.Placement{Model: name, Digest: name, Node: node, Kind: scheduler.PlacedPin, Loaded: true}
	}
	plan := scheduler.PlanCluster(scheduler.ClusterInput{
		Pins:     []scheduler.Pin{{Model: "large", Digest: "large"}, {Model: "small", Digest: "small"}},
		Previous: scheduler.ClusterPlan{Placements: []scheduler.Placement{pin("large", "cpu"), pin("small", "gpu")}},
		Nodes: []scheduler.ClusterNode{
			{ID: "cpu", Files: []scheduler.ClusterFile{{Digest: "large", Size: 8, HostBytes: 8}, {Digest: "small", Size: 6, HostBytes: 6}},
				Memory: scheduler.Memory{HostBytes: 10, Residents: []scheduler.Occupant{{Digest: "large", Kind: scheduler.OccupantModel, HostBytes: 8, Pinned: true}}}},
			{ID: "gpu", Files: []scheduler.ClusterFile{{Digest: "large", Size: 8, GPUBytes: 8}, {Digest: "small", Size: 6, GPUBytes: 6}},
				Memory: scheduler.Memory{GPUBytes: 10, Residents: []scheduler.Occupant{{Digest: "small", Kind: scheduler.OccupantModel, GPUBytes: 6, Pinned: true}}}},
		}})
	for model, node := range map[string]member.ID{"large": "cpu", "small": "gpu"} {
		if p := plan.On(node, model); p == nil || p.Kind != scheduler.PlacedPin {
			t.Errorf("the pin of %s has left %s: %+v", model, node, plan.Placements)
		}
	}
}

func TestOnlyALongPrefillDisplacesModelsFromTheirHome(t *testing.T) {
	victim := []scheduler.Occupant{{Name: "other", Digest: "other", Kind: scheduler.OccupantModel, LoadMs: 1000}}
	slowVictim := []scheduler.Occupant{{Name: "other", Digest: "other", Kind: scheduler.OccupantModel, LoadMs: 120_000}}
	for name, c := range map[string]struct {
		tokens      int
		evicts      []scheduler.Occupant
		prefillOnly bool
		want        member.ID
	}{
		"a short prompt":    {tokens: 1600, evicts: victim, want: "cpu"},
		"under a minute":    {tokens: 8000, evicts: victim, want: "cpu"},
		"a slow swap":       {tokens: 32000, evicts: slowVictim, want: "cpu"},
		"a long prompt":     {tokens: 32000, evicts: victim, want: "gpu"},
		"free memory":       {tokens: 1600, want: "gpu"},
		"on a prefill node": {tokens: 1600, evicts: victim, prefillOnly: true, want: "gpu"},
	} {
		gpu := scheduler.Node{ID: "gpu", State: member.Alive, Models: []scheduler.Model{
			{Name: "m", Ready: true, Slots: 1, PrefillRate: scheduler.Figure{Value: 8000}, LoadMs: 100, Evicts: c.evicts}}}
		if c.prefillOnly {
			gpu.Role, gpu.Fixed = member.Prefill, true
		}
		cpu := scheduler.Node{ID: "cpu", State: member.Alive, Models: []scheduler.Model{
			{Name: "m", Ready: true, Slots: 1, PrefillRate: scheduler.Figure{Value: 400}}}}
		s := scheduler.State{Entry: "cpu", Transfers: true, Nodes: []scheduler.Node{cpu, gpu}}
		r := scheduler.Request{Model: "m", Tokens: c.tokens, BlockTokens: 64, BytesPerToken: 1024,
			Home: &scheduler.Home{Digest: "m", Parts: []scheduler.HomePart{{Node: "cpu"}}}}
		if d, err := scheduler.Source(s, r, "cpu"); err != nil || d.Source != c.want {
			t.Errorf("%s: prefill on %q, %v; want %s", name, d.Source, err, c.want)
		}
	}
}

// Two nodes hold one model each, and both have a copy of the coder.
func TestTheCopyInUseIsAtHome(t *testing.T) {
	for _, used := range []int{0, 1} {
		var in scheduler.ClusterInput
		for _, id := range []member.ID{"a", "b"} {
			in.Nodes = append(in.Nodes, scheduler.ClusterNode{ID: id,
				Files:  []scheduler.ClusterFile{{Name: "coder", Digest: "coder", Size: 8, HostBytes: 8}, {Name: "talk", Digest: "talk", Size: 8, HostBytes: 8}},
				Memory: scheduler.Memory{HostBytes: 12, Residents: []scheduler.Occupant{{Name: "coder", Digest: "coder", Kind: scheduler.OccupantModel, HostBytes: 8}}}})
		}
		in.Previous = scheduler.PlanCluster(in)
		n := &in.Nodes[used]
		n.Files[0].Demand = 0.01
		n.Memory.Residents[0].Demand = 0.01
		homes := scheduler.PlanCluster(in).Homes
		if homes.Of("coder").Parts[0].Node != n.ID || homes.Of("talk").Parts[0].Node == n.ID {
			t.Errorf("the coder works on %s, and the homes are %+v", n.ID, homes)
		}
	}
}
