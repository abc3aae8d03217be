package scheduler_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

func threeNodes(t *testing.T) *home {
	h := &home{t: t, sizes: map[string]int64{"m": 4 * gib, "other": 6 * gib}}
	h.add("a", 8*gib, "m", "other")
	h.add("b", 8*gib)
	h.add("c", 8*gib)
	return h
}

func TestHotModelSpreadsAndRetires(t *testing.T) {
	h := threeNodes(t)
	h.run(time.Hour, clients(3, "m")...)
	h.run(30*time.Second, clients(6, "m")...) // shorter than a copy and a load
	h.run(time.Minute)
	h.expect()
	h.run(3*time.Minute, clients(6, "m")...)
	h.expect("copy m to b", "copy m to c", "load m on b", "load m on c")
	h.run(time.Hour, clients(6, "m")...)
	h.run(9*time.Minute, "m")
	h.expect()
	h.run(time.Hour, "m")
	h.expect("unload m on b", "unload m on c")

	h.nodes[0].away = true
	h.run(25 * time.Hour)
	h.expect() // they are the only files
	h.nodes[0].away = false
	h.run(time.Minute)
	h.expect("delete m on b", "delete m on c")
}

func TestReplicasNeedAnIdleNodeWithRoom(t *testing.T) {
	for name, change := range map[string]func(*scheduler.ClusterNode){
		"no budget": func(n *scheduler.ClusterNode) { n.Budget = 3 * gib },
		"full disk": func(n *scheduler.ClusterNode) { n.Disk = 3 * gib },
		"older":     func(n *scheduler.ClusterNode) { n.Legacy = true },
		"manual":    func(n *scheduler.ClusterNode) { n.Manual = true },
		"failed":    func(n *scheduler.ClusterNode) { n.Failed = map[string]string{"m": "no engine"} },
		"busy": func(n *scheduler.ClusterNode) {
			n.Memory.Residents = []scheduler.Occupant{{HostBytes: gib, Busy: true}}
		},
		"full": func(n *scheduler.ClusterNode) { n.Memory.Residents = []scheduler.Occupant{{HostBytes: 5 * gib}} },
		"max-models": func(n *scheduler.ClusterNode) {
			n.MaxModels, n.Memory.Residents = 1, []scheduler.Occupant{{HostBytes: gib}}
		},
	} {
		h := threeNodes(t)
		h.run(homeStep, clients(9, "m")...)
		in := h.input()
		in.Elapsed = time.Hour
		change(&in.Nodes[1])
		if plan := scheduler.PlanCluster(in); plan.On("b", "m") != nil || plan.On("c", "m") == nil {
			t.Errorf("%s: %+v", name, plan.Placements)
		}
	}
}

func TestANewLeaderKeepsTheReplicas(t *testing.T) {
	h := threeNodes(t)
	h.run(3*time.Minute, clients(6, "m")...)
	data, err := json.Marshal(h.plan)
	if h.plan, h.orders = (scheduler.ClusterPlan{}), nil; err != nil || json.Unmarshal(data, &h.plan) != nil {
		t.Fatal(err)
	}
	h.run(time.Hour)
	h.expect("unload m on b", "unload m on c")
}

func TestBurstsDoNotFlap(t *testing.T) {
	h := threeNodes(t)
	for range 20 {
		h.run(3*time.Minute, clients(6, "m")...)
		h.run(30 * time.Minute)
	}
	if h.loads > 5 {
		t.Errorf("%d loads for 20 bursts: %q", h.loads, h.orders)
	}
}

func TestSmallModelsArePackedBesideLargeOnes(t *testing.T) {
	h := &home{t: t, sizes: map[string]int64{"chat": 7 * gib, "embed": 2 * gib, "coder": 13 * gib}}
	h.add("a", 8*gib, "chat", "embed")
	h.add("b", 16*gib, "coder")
	h.add("c", 24*gib) // stays free for a large model
	h.run(10*time.Minute, "coder", "embed", "chat")
	h.expect("copy embed to b")
	h.loads = 0
	if h.run(time.Hour, "coder", "embed", "chat"); h.loads > 0 {
		t.Errorf("%d more loads", h.loads)
	}
	h.expect()
}

func TestUnusedCopiesMakeRoomInTheBudget(t *testing.T) {
	h := threeNodes(t)
	h.nodes = h.nodes[:2]
	h.nodes[1].budget, h.nodes[1].files["other"] = 6*gib, true
	h.run(2 * time.Hour)
	h.run(3*time.Minute, clients(6, "m")...)
	h.expect("delete other on b", "copy m to b", "load m on b")
}

func TestPinsHold(t *testing.T) {
	h := threeNodes(t)
	h.off, h.pins = true, []scheduler.Pin{{Model: "m", Digest: "m", Replicas: 2}}
	h.run(time.Hour, clients(20, "m")...)
	h.expect("copy m to b", "load m on b")
	h.nodes[1].away = true
	h.run(time.Minute)
	h.expect("copy m to c", "load m on c")

	h.run(time.Hour, "other") // fits only where m is pinned
	h.expect()
	h.run(time.Hour)
	h.expect("load m on a")

	h.nodes[1].away = false
	h.run(time.Hour)
	h.expect()
	h.run(time.Minute, "other") // now the pin has somewhere to go
	if got := h.plan.Of("m"); len(got) != 2 || got[0].Node != "b" || got[1].Node != "c" || !got[0].Loaded {
		t.Errorf("placed %+v", got)
	}
}

// Neither an older node nor one that is too small reports what a model takes.
func TestPinOfAModelThatItsHolderCannotTake(t *testing.T) {
	for _, legacy := range []bool{false, true} {
		h := threeNodes(t)
		h.nodes[0].memory, h.pins = gib, []scheduler.Pin{{Model: "m", Digest: "m"}}
		in := h.input()
		in.Nodes[0].Legacy = legacy
		if plan := scheduler.PlanCluster(in); len(plan.Placements) != 1 || !plan.Placements[0].Copy || plan.Placements[0].HostBytes <= 4*gib {
			t.Errorf("older node %v: %+v", legacy, plan)
		}
	}
}

func TestPinOnACPUNeedsNoBuffersOfAGPU(t *testing.T) {
	file := scheduler.ClusterFile{Name: "m", Digest: "m", Size: gib, HostBytes: gib, GPUBytes: 3 * gib, GPUBuffers: gib}
	plan := scheduler.PlanCluster(scheduler.ClusterInput{Pins: []scheduler.Pin{{Model: "m", Digest: "m"}}, Nodes: []scheduler.ClusterNode{
		{ID: "gpu", MaySleep: true, Memory: scheduler.Memory{HostBytes: 8 * gib, GPUBytes: 8 * gib}, Files: []scheduler.ClusterFile{file}},
		{ID: "cpu", Disk: 8 * gib, Memory: scheduler.Memory{HostBytes: 3 * gib}},
	}})
	if p := plan.On("cpu", "m"); p == nil || p.HostBytes != 3*gib {
		t.Errorf("%+v", plan)
	}
}

func TestOnlyASmallPinRunsOnTheCPUBesideAnother(t *testing.T) {
	for size, want := range map[int64]member.ID{300 << 20: "server", 8 * gib: "sleeper"} {
		large := scheduler.ClusterFile{Name: "large", Digest: "large", Size: 20 * gib, GPUBytes: 20 * gib}
		other := scheduler.ClusterFile{Name: "other", Digest: "other", Size: size, GPUBytes: size}
		memory := scheduler.Memory{HostBytes: 32 * gib, GPUBytes: 20 * gib}
		plan := scheduler.PlanCluster(scheduler.ClusterInput{
			Pins: []scheduler.Pin{{Model: "large", Digest: "large"}, {Model: "other", Digest: "other"}},
			Nodes: []scheduler.ClusterNode{
				{ID: "server", Disk: 64 * gib, Memory: memory, Files: []scheduler.ClusterFile{large}},
				{ID: "sleeper", MaySleep: true, Memory: memory, Files: []scheduler.ClusterFile{other}},
			},
		})
		if plan.On("server", "large") == nil || plan.On(want, "other") == nil {
			t.Errorf("a pin of %d bytes should be on the %s: %+v", size, want, plan.Placements)
		}
	}
}

func TestPinsThatDoNotFit(t *testing.T) {
	both := []member.ID{"a", "b"}
	for want, pins := range map[string][]scheduler.Pin{
		"":                             {{Model: "m", Digest: "m", Nodes: both}, {Model: "other", Digest: "other"}},
		"only 3 of 4 replicas fit":     {{Model: "m", Digest: "m", Replicas: 4}},
		"some of its nodes are away":   {{Model: "m", Digest: "m", Nodes: []member.ID{"a", "gone"}}},
		"no reachable node has":        {{Model: "m"}},
		"a needs 4.0 GiB of memory an": {{Model: "m", Digest: "m", Nodes: both}, {Model: "other", Digest: "other", Nodes: both[:1]}},
	} {
		h := threeNodes(t)
		h.pins = pins[len(pins)-1:]
		h.run(time.Minute)
		h.pins = pins // the first case moves the pin that was there
		h.run(time.Minute)
		if got := h.plan.Unmet["m"] + h.plan.Unmet["other"]; !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%+v: %q, want %q", pins, got, want)
		}
	}
}

func TestPipelinesAndRolesArePlannedWithTheModels(t *testing.T) {
	h := threeNodes(t)
	h.add("d", 8*gib, "m")
	h.pins = []scheduler.Pin{{Model: "other", Digest: "other"}}
	h.run(time.Minute)
	h.run(time.Minute, "m")
	in := h.input()
	in.Nodes[0].Files = append(in.Nodes[0].Files, scheduler.ClusterFile{Name: "big", Digest: "big", Size: 14 * gib,
		Split: []scheduler.StageModel{scheduler.EvenStageModel(16, 14*gib, 40*gib), scheduler.EvenStageModel(16, 14*gib, gib)}})
	in.Pins = append(in.Pins, scheduler.Pin{Model: "big", Digest: "big"})
	var candidates []member.ID
	in.RolesFor, in.PlanRoles = "m", func(roles scheduler.PlanInput) scheduler.Verdict {
		for _, n := range roles.Nodes {
			if n.Model.Name != "" {
				candidates = append(candidates, n.ID)
			}
		}
		return scheduler.Verdict{Change: true}
	}
	in.Roles.Nodes = []scheduler.PlanNode{{ID: "a", Model: scheduler.Model{Name: "m"}}, {ID: "d", Model: scheduler.Model{Name: "m"}}}
	plan := scheduler.PlanCluster(in)
	if got := plan.Of("big"); len(got) != 2 || got[0].Node != "b" || got[1].Node != "c" || !got[0].Stage || !got[0].Load || got[0].Copy {
		t.Errorf("stages %+v, unmet %v", got, plan.Unmet)
	}
	if !plan.Roles.Change || !slices.Equal(candidates, []member.ID{"d"}) {
		t.Errorf("roles %+v among %v; m does not fit beside the pin on a", plan.Roles, candidates)
	}
	in.Pins[0].Nodes, in.Pins[1].Nodes = []member.ID{"a"}, []member.ID{"a", "b"}
	if why := scheduler.PlanCluster(in).Unmet; len(why) != 1 {
		t.Errorf("two pins in too little memory: unmet %v", why)
	}
}

// randomHome has 2 to 6 nodes and 2 to 6 models, each of which fits on a node that has it.
func randomHome(t *testing.T, seed uint64) (h *home, models []string, r *rand.Rand) {
	r, h = rand.New(rand.NewPCG(seed, 0)), &home{t: t, sizes: map[string]int64{}}
	for i := range 2 + r.IntN(5) {
		h.add(string(rune('a'+i)), (4+r.Int64N(29))*gib).budget = r.Int64N(40) * gib
	}
	for i := range 2 + r.IntN(5) {
		name, holder := fmt.Sprint("m", i), h.nodes[r.IntN(len(h.nodes))]
		models, h.sizes[name], holder.files[name] = append(models, name), (1+r.Int64N(holder.memory/gib))*gib, false
		for _, n := range h.nodes {
			if r.IntN(4) == 0 {
				n.files[name] = false
			}
		}
	}
	return h, models, r
}

func forSeeds(t *testing.T, check func(t *testing.T, seed uint64)) {
	seeds := uint64(100)
	if testing.Short() {
		seeds = 20
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { check(t, seed) })
	}
}

// While no model's slots are full, every load is one that routing chose. Where all nodes have all
// files, the planner does nothing at all.
func TestThePlannerAddsNoLoads(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed uint64) {
		h, models, r := randomHome(t, seed)
		everywhere := seed%2 == 0
		for _, n := range h.nodes {
			for _, m := range models {
				if everywhere {
					n.files[m] = false
				}
			}
		}
		for h.now < 30*time.Minute {
			h.run(homeStep, models[r.IntN(len(models))])
		}
		if i := slices.IndexFunc(h.orders, func(o string) bool { return everywhere || !strings.HasPrefix(o, "copy") }); i >= 0 {
			t.Errorf("order %q", h.orders[i])
		}
	})
}

// All files begin on the one node that can hold the large model. If there is a place for each of the
// small ones, swapping ends.
func TestSwappingEnds(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed uint64) {
		r, h := rand.New(rand.NewPCG(seed, 0)), &home{t: t, sizes: map[string]int64{"large": 30 * gib}}
		first, models := h.add("a", 32*gib, "large"), []string{"large"}
		for i := range 1 + r.IntN(4) {
			name, size := fmt.Sprint("m", i), (1+r.Int64N(8))*gib
			models, h.sizes[name], first.files[name] = append(models, name), size, false
			h.add(string(rune('b'+i)), (8+r.Int64N(9))*gib)
		}
		for range 2 {
			h.loads = 0
			for end := h.now + 20*time.Minute; h.now < end; {
				r.Shuffle(len(models), func(i, j int) { models[i], models[j] = models[j], models[i] })
				h.run(homeStep, models...)
			}
		}
		if h.loads > 0 || len(h.orders) >= len(models) {
			t.Errorf("%d loads after 20 minutes; orders %q, sizes %v", h.loads, h.orders, h.sizes)
		}
	})
}

// Whatever came before, under a steady load the plan comes to rest, with every pin that fits loaded.
func TestPlansSettle(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed uint64) {
		h, models, r := randomHome(t, seed)
		for _, m := range models[:r.IntN(3)] {
			h.pins = append(h.pins, scheduler.Pin{Model: m, Digest: m, Replicas: 1 + r.IntN(2)})
		}
		var open []string
		for range 4 {
			open, h.nodes[r.IntN(len(h.nodes))].away = nil, r.IntN(3) == 0
			for _, m := range models {
				open = append(open, clients([]int{0, 0, 1, 9}[r.IntN(4)], m)...)
			}
			h.run(time.Duration(1+r.IntN(10))*time.Minute, open...)
		}
		in := h.input()
		plan := scheduler.PlanCluster(in)
		slices.Reverse(in.Nodes)
		if again := scheduler.PlanCluster(in); !reflect.DeepEqual(plan, again) {
			t.Errorf("the order of nodes matters: %+v, then %+v", plan, again)
		}
		h.step = 3 * time.Minute
		h.run(3*time.Hour, open...)
		h.orders = nil
		h.run(time.Hour, open...)
		h.expect()
		h.run(40 * time.Minute)
		for _, p := range h.plan.Placements {
			if p.Kind == scheduler.PlacedPin && !p.Loaded {
				t.Errorf("in an idle cluster: %+v", p)
			}
		}
	})
}
