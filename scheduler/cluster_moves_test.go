package scheduler_test

import (
	"testing"
	"time"

	"tandem/scheduler"
)

// slowAndFast has the model m loaded on a node where a request takes 10 s. It would take 1 s on the
// other, whose load takes 30 s.
func slowAndFast() scheduler.ClusterInput {
	node := func(name string, prefillRate, stepMs float64) scheduler.ClusterNode {
		file := scheduler.ClusterFile{Name: "m", Digest: "m", Size: 4 * gib, GPUBytes: 5 * gib, LoadMs: 30_000, Measured: true, Speed: speedOf(prefillRate, stepMs)}
		return scheduler.ClusterNode{Name: name, Moves: true, Memory: scheduler.Memory{HostBytes: 16 * gib, GPUBytes: 8 * gib},
			Disk: 100 * gib, Budget: 100 * gib, Files: []scheduler.ClusterFile{file}}
	}
	slow, fast := node("slow", 100, 50), node("fast", 1000, 5)
	slow.ID, fast.ID = "slow", "fast"
	slow.Memory.Residents = []scheduler.Occupant{{Digest: "m", GPUBytes: 5 * gib}}
	slow.Files[0].Slots = 1
	return scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{slow, fast}, Elapsed: 20 * time.Second,
		Served: map[string]scheduler.PlanLoad{"m": {Requests: 1, PromptTokens: 500, AnswerTokens: 100}}}
}

// requestsUntilAMove is 0 if 100 requests lead to none.
func requestsUntilAMove(in *scheduler.ClusterInput) int {
	for requests := 1; requests <= 100; requests++ {
		if in.Previous = scheduler.PlanCluster(*in); len(in.Previous.Moves) == 1 && in.Previous.Moves[0].Due {
			return requests
		}
	}
	return 0
}

func TestAModelMovesOnceThatPays(t *testing.T) {
	filledBy := func(r scheduler.Occupant) func(*scheduler.ClusterNode) {
		r.Digest, r.GPUBytes, r.LoadMs = "other", 6*gib, 20_000
		return func(n *scheduler.ClusterNode) { n.Memory.Residents = []scheduler.Occupant{r} }
	}
	for name, c := range map[string]struct {
		change   func(fast *scheduler.ClusterNode)
		requests int
	}{
		"a load":                     {func(*scheduler.ClusterNode) {}, 4},
		"a copy and a load":          {func(n *scheduler.ClusterNode) { n.Files = nil }, 8},
		"an unmeasured GPU":          {func(n *scheduler.ClusterNode) { n.Files[0].Speed, n.Files[0].Measured = scheduler.Model{}, false }, 4},
		"a GPU that is guessed slow": {func(n *scheduler.ClusterNode) { n.Files[0].Speed, n.Files[0].Measured = speedOf(100, 50), false }, 4},
		"an unused model":            {filledBy(scheduler.Occupant{}), 6},
		"a model in use":             {filledBy(scheduler.Occupant{Demand: 0.001}), 0},
		"a pin":                      {filledBy(scheduler.Occupant{Pinned: true}), 0},
		"a keep-alive":               {filledBy(scheduler.Occupant{Held: true}), 0},
		"hardly faster":              {func(n *scheduler.ClusterNode) { n.Files[0].Speed = speedOf(125, 40) }, 0},
		"an unmeasured CPU":          {func(n *scheduler.ClusterNode) { n.Files, n.Memory.GPUBytes = nil, 0 }, 0},
		"a game":                     {func(n *scheduler.ClusterNode) { n.GPUTaken = []string{"m"} }, 0},
		"removed":                    {func(n *scheduler.ClusterNode) { n.Files, n.Removed = nil, []string{"m"} }, 0},
		"stopped":                    {func(n *scheduler.ClusterNode) { n.Files[0].Stopped = true }, 0},
		"no budget for a copy":       {func(n *scheduler.ClusterNode) { n.Files, n.Budget = nil, 0 }, 0},
		"too short a context":        {func(n *scheduler.ClusterNode) { n.Files[0].FastContext = 256 }, 0},
		"without the planner":        {func(n *scheduler.ClusterNode) { n.Manual = true }, 0},
		"of an earlier release":      {func(n *scheduler.ClusterNode) { n.Moves = false }, 0},
	} {
		in := slowAndFast()
		c.change(&in.Nodes[1])
		if got := requestsUntilAMove(&in); got != c.requests {
			t.Errorf("%s: a move after %d requests, want %d", name, got, c.requests)
		}
	}
}

func TestAModelThatLosesItsNewPlaceWaitsEverLonger(t *testing.T) {
	in := slowAndFast()
	for i, want := range []int{4, 30, 60} {
		if got := requestsUntilAMove(&in); got != want {
			t.Fatalf("move %d comes after %d requests, want %d", i, got, want)
		}
		in.Nodes[1].Memory.Residents = in.Nodes[0].Memory.Residents
		if in.Previous = scheduler.PlanCluster(in); len(in.Previous.Moves) > 0 {
			t.Fatalf("the model has moved, but the plan has %+v", in.Previous.Moves)
		}
		in.Nodes[1].Memory.Residents = nil
	}
}

func TestOnlyAMoveWhoseLoadEndsDelaysTheNext(t *testing.T) {
	for loadEnds, want := range map[bool]int{false: 4, true: 30} {
		in := slowAndFast()
		requestsUntilAMove(&in)
		for _, loading := range []bool{true, !loadEnds} {
			in.Nodes[1].Memory.Residents = []scheduler.Occupant{{Digest: "m", GPUBytes: 5 * gib, Loading: loading}}
			in.Previous = scheduler.PlanCluster(in)
		}
		in.Nodes[1].Memory.Residents = nil
		if got := requestsUntilAMove(&in); got != want {
			t.Errorf("the load ends: %v; the next move comes after %d requests, want %d", loadEnds, got, want)
		}
	}
}

func TestNoReplicaUndoesARemoval(t *testing.T) {
	h := threeNodes(t)
	h.amend = func(in *scheduler.ClusterInput) { in.Nodes[1].Removed = []string{"m"} }
	h.run(3*time.Minute, clients(6, "m")...)
	h.expect("copy m to c", "load m on c")
}
