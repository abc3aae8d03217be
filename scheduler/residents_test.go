package scheduler_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// used is a model of 8 GiB with so many recent requests.
func used(name string, requests float64) scheduler.Occupant {
	return scheduler.Occupant{Name: name, Digest: name, Kind: scheduler.OccupantModel, HostBytes: 8 * gib, Demand: requests / scheduler.DemandSeconds}
}

// holding has a node for each resident, with room for only one model. Requests enter at the first.
func holding(residents ...scheduler.Occupant) scheduler.State {
	s := scheduler.State{Entry: "a"}
	for i, r := range residents {
		name := string(rune('a' + i))
		n := scheduler.Node{ID: member.ID(name), Name: name, State: member.Alive, Memory: scheduler.Memory{HostBytes: 10 * gib}}
		if r.Name != "" {
			n.Memory.Residents = []scheduler.Occupant{r}
		}
		m := scheduler.Model{Name: "m", Ready: true, Slots: 1, PrefillRate: scheduler.Figure{Value: 100}, Decode: []scheduler.Pace{{Streams: 1, Ms: 50}}}
		if r.Name != "m" {
			m.LoadMs, m.Evicts = 20_000, n.Memory.Displaced(8*gib, 0)
		}
		n.Models = []scheduler.Model{m}
		s.Nodes = append(s.Nodes, n)
	}
	return s
}

func TestPlacementEvictsTheCheapest(t *testing.T) {
	held, pinned, stage, stage2 := used("held", 0), used("pinned", 0), used("big", 1), used("big", 0)
	held.Held, pinned.Pinned, stage.Kind, stage2.Kind = true, true, scheduler.OccupantStage, scheduler.OccupantStage
	for want, residents := range map[string][]scheduler.Occupant{
		"b: a would evict idle (":                        {used("idle", 0), {}},
		"b: evicts cold; a would evict hot (":            {used("hot", 20), used("cold", 1)},
		"b: evicts hot; a would evict held (":            {held, used("hot", 1000)},
		"b: evicts held; a would evict pinned (":         {pinned, held},
		"c: evicts one; a would evict the pipeline of b": {stage, stage2, used("one", 1)},
		": evicts twice; a would evict once (":           {used("once", 1), used("twice", 3), used("twice", 9)},
		"b: evicts m2; a would evict m2 (":               {used("m2", 9), used("m2", 0)},
		"a: evicts x; ":                                  {used("x", 1), used("y", 1)},
	} {
		for _, tokens := range []int{10, 100_000} { // a long prompt widens the entry node's margin
			d, err := scheduler.Place(holding(residents...), scheduler.Request{Model: "m", Tokens: tokens})
			if err != nil || !strings.Contains(d.Reason, want) {
				t.Errorf("%d tokens: %q, %v; want %q", tokens, d.Reason, err, want)
			}
		}
	}
}

// The swap is three loads of 20 s: this model's, the other's, and this one's again.
func TestShortQueueEvictsNoModelInUse(t *testing.T) {
	for waiting, want := range map[int]member.ID{5000: "b", 10_000: "a"} {
		s := holding(used("other", 1), used("m", 1))
		s.Nodes[1].Models[0].Waiting = waiting
		if d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 10}); err != nil || d.Node != want {
			t.Errorf("behind %d tokens: %q, %v", waiting, d.Reason, err)
		}
	}
}

func TestASwapWaitsForAllWorkOfTheModelInUse(t *testing.T) {
	s := holding(used("other", 1))
	s.Nodes[0].Models[0].Crowded = true
	s.Nodes[0].Models = append(s.Nodes[0].Models, scheduler.Model{Name: "other", Running: 1, Waiting: 9000, PrefillRate: scheduler.Figure{Value: 100}})
	d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 10})
	if err != nil || d.Scores[0].QueueMs != 90_000+20_000 {
		t.Errorf("%+v, %v; want 90 s for the other's prompt and 20 s for the load", d.Scores, err)
	}
}

func TestPooledInputsLoadOnlyForALongJob(t *testing.T) {
	s := holding(scheduler.Occupant{}, used("m", 1), used("idle", 0))
	s.Nodes[1].Models[0].Waiting, s.Nodes[1].Models[0].Queued, s.Nodes[1].Models[0].Context = 1e6, 1, 512
	for _, c := range []struct {
		job     *scheduler.Job
		exclude []member.ID
		want    member.ID
	}{
		{nil, nil, "b"},
		{nil, []member.ID{"b"}, "a"},
		{&scheduler.Job{RemainingMs: 30_000}, []member.ID{"b"}, ""},
		{&scheduler.Job{RemainingMs: 300_000}, []member.ID{"b"}, "a"},
		{&scheduler.Job{RemainingMs: 300_000}, []member.ID{"a", "b"}, ""},
	} {
		if d, _ := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 4096, Pooled: true, Job: c.job, Exclude: c.exclude}); d.Node != c.want {
			t.Errorf("%+v: %q", c, d.Reason)
		}
	}
}

func onGPU(r scheduler.Occupant, gibs int64) scheduler.Occupant {
	r.HostBytes, r.GPUBytes = 0, gibs*gib
	return r
}

func TestStagesAvoidModelsInUse(t *testing.T) {
	previous := []scheduler.Stage{{Node: "0", To: 40}, {Node: "1", From: 40, To: 80}}
	unasked, asked := onGPU(used("chat", 0), 20), onGPU(used("chat", 1), 20)
	unasked.Loading = true // as the default model of a node that has just started
	asked.Loading = true
	for _, c := range []struct {
		sizes        []int64
		onFirst      scheduler.Occupant
		previous     []scheduler.Stage
		want, reason string
	}{
		{[]int64{24, 24, 24}, onGPU(used("chat", 5), 20), nil, "b:40 c:40", "avoids evicting chat"},
		{[]int64{24, 24, 24}, onGPU(used("chat", 5), 20), previous, "b:40 c:40", "avoids evicting chat"},
		{[]int64{24, 24, 24}, onGPU(used("chat", 0), 20), previous, "a:40 b:40", ", evicts chat"},
		{[]int64{24, 24, 24}, unasked, previous, "a:40 b:40", ", evicts chat"},
		{[]int64{24, 24, 24}, asked, previous, "b:40 c:40", "avoids evicting chat"},
		{[]int64{24, 24}, onGPU(used("chat", 5), 5), nil, "b:44 a:36", "avoids evicting chat"},
		{[]int64{24, 24}, onGPU(used("chat", 5), 20), nil, "a:40 b:40", ", evicts chat"},
		{[]int64{24, 24, 12, 12}, onGPU(used("chat", 5), 23), nil, "b:36 c:22 d:22", "avoids evicting chat"},
		{[]int64{48, 24, 24}, onGPU(used("chat", 5), 40), nil, "a:80", ", evicts chat"},
	} {
		in := scheduler.StageInput{Model: fortyGiB(), Nodes: gpuNodes(c.sizes...), Previous: c.previous}
		for _, n := range in.Nodes {
			in.Residency = append(in.Residency, scheduler.Memory{GPUBytes: n.Memory})
		}
		in.Residency[0].Residents = []scheduler.Occupant{c.onFirst}
		if p, err := scheduler.PlanStages(in); err != nil || stageText(p) != c.want || !strings.Contains(p.Reason, c.reason) {
			t.Errorf("%v: %s (%s), %v; want %s", c.sizes, stageText(p), p.Reason, err, c.want)
		}
	}
}

func TestAnIdleModelIsTheReasonForASlowerNode(t *testing.T) {
	in := scheduler.StageInput{Model: fortyGiB(), Nodes: gpuNodes(24, 24, 24)}
	for i := range in.Nodes {
		in.Nodes[i].Decode = 300e9
		in.Nodes[i].Prefill = 10e12
		in.Residency = append(in.Residency, scheduler.Memory{GPUBytes: in.Nodes[i].Memory})
	}
	in.Nodes[0].Decode = 310e9
	in.Residency[0].Residents = []scheduler.Occupant{onGPU(used("idle", 0.1), 20)}
	p, err := scheduler.PlanStages(in)
	if err != nil || stageText(p) != "b:40 c:40" || !strings.HasSuffix(p.Reason, "(it would evict more)") {
		t.Errorf("%s (%s), %v", stageText(p), p.Reason, err)
	}
}

// The other two nodes are empty, or hold the last two copies of a small model, which share one request.
func TestSlowPingEvictsNoSmallPipeline(t *testing.T) {
	stage, task := used("talk", 1), used("task", 0.5)
	stage.Kind, stage.HostBytes, task.HostBytes = scheduler.OccupantStage, 100<<20, 40<<20
	for _, others := range [][]scheduler.Occupant{nil, {task}} {
		in := scheduler.StageInput{Model: scheduler.EvenStageModel(12, 200<<20, 0), Link: func(from, to int) scheduler.StageLink {
			return scheduler.StageLink{RTTMs: float64(30 * (max(from, to) / 2))}
		}}
		for i, name := range []string{"a", "b", "c", "d"} {
			in.Nodes = append(in.Nodes, scheduler.StageNode{ID: member.ID(name), Name: name, Memory: 110 << 20})
			in.Residency = append(in.Residency, scheduler.Memory{HostBytes: 110 << 20, Residents: [][]scheduler.Occupant{{stage}, others}[i/2]})
		}
		if p, err := scheduler.PlanStages(in); err != nil || stageText(p) != "c:6 d:6" {
			t.Errorf("beside %v: %s, %v", others, p.Reason, err)
		}
	}
}

// Three stages would be faster and fit beside the idle model, but leave no room for a second pipeline.
func TestIdleModelCostsNoFurtherStage(t *testing.T) {
	idle := used("task", 0)
	idle.HostBytes = 40 << 20
	in := scheduler.StageInput{Model: scheduler.EvenStageModel(12, 200<<20, 0)}
	in.Model.Chunk = 512
	for _, name := range []string{"a", "b", "c", "d"} {
		in.Nodes = append(in.Nodes, scheduler.StageNode{ID: member.ID(name), Name: name, Memory: 110 << 20})
		in.Residency = append(in.Residency, scheduler.Memory{HostBytes: 110 << 20, Residents: []scheduler.Occupant{idle}})
	}
	if p, err := scheduler.PlanStages(in); err != nil || len(p.Stages) != 2 {
		t.Errorf("%s, %v", p.Reason, err)
	}
}

func TestDisplacedIsEnoughAndNoMore(t *testing.T) {
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		m := scheduler.Memory{HostBytes: 100}
		for range random.IntN(5) {
			m.Residents = append(m.Residents, scheduler.Occupant{HostBytes: random.Int64N(26)})
		}
		need := 1 + random.Int64N(100)
		victims := m.Displaced(need, 0)
		free, _ := m.Free()
		for _, v := range victims {
			free += v.HostBytes
		}
		if free < need || slices.ContainsFunc(victims, func(v scheduler.Occupant) bool { return free-v.HostBytes >= need }) {
			t.Fatalf("seed %d: %d bytes displace %+v of %+v", seed, need, victims, m)
		}
	}
}
