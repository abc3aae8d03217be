package scheduler_test

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/scheduler"
)

// speedOf decodes a further stream almost for free.
func speedOf(prefillRate, stepMs float64) scheduler.Model {
	return scheduler.Model{Slots: homeSlots, PrefillRate: scheduler.Figure{Value: prefillRate}, Decode: []scheduler.Pace{{Streams: 1, Ms: stepMs}, {Streams: 4, Ms: stepMs * 1.06}}}
}

// withTargets gives the model m requests of one size, and one speed on all nodes.
func (h *home) withTargets(ttftMs, itlMs, promptTokens float64, speed scheduler.Model) {
	h.amend = func(in *scheduler.ClusterInput) {
		in.TTFTMs, in.ITLMs = ttftMs, itlMs
		in.Expected = []scheduler.Expectation{{Digest: "m", Recent: scheduler.PlanLoad{Requests: 1, PromptTokens: promptTokens, AnswerTokens: 200}}}
		for _, n := range in.Nodes {
			for i := range n.Files {
				n.Files[i].Speed = speed
			}
		}
	}
}

func TestReplicasFollowPredictedLatencies(t *testing.T) {
	gpu, cpu := speedOf(2000, 20), speedOf(100, 200)
	for name, c := range map[string]struct {
		ttftMs, itlMs, prompt float64
		speed                 scheduler.Model
		clients, replicas     int
		missed                string
	}{
		"full slots that meet the targets": {60_000, 50, 100, gpu, 6, 1, ""},
		"a queue":                          {500, 50, 100, gpu, 6, 2, ""},
		"prefills delay each other":        {4500, 1000, 8000, gpu, 3, 3, ""},
		"prefills delay tokens":            {60_000, 25, 8000, gpu, 2, 2, ""},
		"too few nodes":                    {500, 50, 100, gpu, 20, 3, "It takes 2 more replicas as fast as on a, or `tandem cluster set slo_ttft_ms "},
		"one long prompt":                  {500, 50, 100_000, gpu, 1, 1, "slo_ttft_ms 500 cannot be met: even alone on a, a request has 50,000 ms. It takes prefill that is 100.0 times as fast"},
		"a CPU that no replica helps":      {500, 50, 10, cpu, 4, 1, "slo_itl_ms 50 cannot be met: even alone on a, a request has 200 ms"},
	} {
		t.Run(name, func(t *testing.T) {
			h := threeNodes(t)
			h.withTargets(c.ttftMs, c.itlMs, c.prompt, c.speed)
			h.run(2*time.Hour, clients(c.clients, "m")...)
			f := h.plan.Forecasts[0]
			missed := strings.Join(f.Missed, "\n")
			if f.Replicas != c.replicas || h.loads != c.replicas || !strings.Contains(missed, c.missed) || c.missed == "" && missed != "" {
				t.Errorf("after %d loads: %+v; want %d replicas and %q", h.loads, f, c.replicas, c.missed)
			}
		})
	}
}

// Whatever the targets and speeds, a steady load ends with a steady plan and at most one replica for each request.
func TestNoTargetCausesEndlessLoads(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed uint64) {
		r, h := rand.New(rand.NewPCG(seed, 1)), threeNodes(t)
		pick := func(values ...float64) float64 { return values[r.IntN(len(values))] }
		h.withTargets(pick(1, 500, 20_000), pick(1, 50, 500), pick(10, 4000, 100_000), speedOf(pick(50, 5000), pick(10, 300)))
		open := clients(1+r.IntN(8), "m")
		h.step = time.Minute
		if h.run(3*time.Hour, open...); h.loads > min(len(open), len(h.nodes)) {
			t.Errorf("%d loads for %d clients: %q", h.loads, len(open), h.orders)
		}
	})
}

func TestTheUsualConcurrencyGetsItsReplicasEarly(t *testing.T) {
	h := threeNodes(t)
	h.withTargets(500, 50, 100, speedOf(2000, 20))
	targets := h.amend
	h.amend = func(in *scheduler.ClusterInput) {
		targets(in)
		in.Expected[0].Concurrency = 6
	}
	h.run(time.Hour)
	h.expect()
	h.run(5*time.Minute, "m")
	h.expect("copy m to b", "load m on b")
}

// usualTime has the model m due on desk, a GPU that sleeps. The hub could run it on its CPU.
func usualTime() scheduler.ClusterInput {
	file := scheduler.ClusterFile{Name: "m", Digest: "m", Size: 4 * gib, HostBytes: 4 * gib}
	hub := scheduler.ClusterNode{ID: "hub", Name: "hub", Preloads: true, Memory: scheduler.Memory{HostBytes: 8 * gib}, Files: []scheduler.ClusterFile{file}}
	file.HostBytes, file.GPUBytes = 0, 4*gib
	desk := scheduler.ClusterNode{ID: "desk", Name: "desk", Preloads: true, MaySleep: true, Memory: scheduler.Memory{HostBytes: 8 * gib, GPUBytes: 6 * gib}, Files: []scheduler.ClusterFile{file}}
	return scheduler.ClusterInput{Nodes: []scheduler.ClusterNode{hub, desk},
		Expected: []scheduler.Expectation{{Digest: "m", UsualNode: "desk", LoadUntil: time.Unix(1e9, 0)}}}
}

func putToSleep(in *scheduler.ClusterInput) { in.Nodes, in.Sleeping = in.Nodes[:1], in.Nodes[1:] }

func preloadsOf(plan scheduler.ClusterPlan) string {
	var words []string
	for _, p := range plan.Preloads {
		words = append(words, p.Model, string(p.State), string(p.Node))
	}
	return strings.Join(words, " ")
}

func TestWhereAModelIsPreloaded(t *testing.T) {
	type input = *scheduler.ClusterInput
	for name, c := range map[string]struct {
		change func(input)
		want   string
	}{
		"awake":       {func(input) {}, "m loading desk"},
		"not its day": {func(in input) { in.Expected[0].LoadUntil = time.Time{} }, ""},
		"planner off": {func(in input) { in.PinsOnly = true }, ""},
		"asleep":      {putToSleep, ""},
		"to be woken": {func(in input) { putToSleep(in); in.Expected[0].Wake = true }, "m waking desk"},
		"older":       {func(in input) { in.Nodes[1].Preloads = false }, ""},
		"manual":      {func(in input) { in.Nodes[1].Manual = true }, ""},
		"stopped":     {func(in input) { in.Nodes[0].Files[0].Stopped = true }, ""},
		"deleted":     {func(in input) { in.Nodes[0].Files, in.Nodes[1].Files = nil, nil }, ""},
		"paused":      {func(in input) { in.Nodes = in.Nodes[:1] }, "m loading hub"},
		"pinned":      {func(in input) { in.Pins = []scheduler.Pin{{Model: "m", Digest: "m"}} }, ""},
		"occupied": {func(in input) {
			in.Nodes[1].Memory.Residents = []scheduler.Occupant{{Digest: "idle", GPUBytes: 3 * gib}}
		}, ""},
		"room for one": {func(in input) {
			in.Nodes[1].Files = append(in.Nodes[1].Files, scheduler.ClusterFile{Name: "n", Digest: "n", Size: 4 * gib, GPUBytes: 4 * gib})
			in.Expected = append(in.Expected, scheduler.Expectation{Digest: "n", UsualNode: "desk", LoadUntil: time.Unix(1e9, 0)})
		}, "m loading desk"},
	} {
		in := usualTime()
		if c.change(&in); preloadsOf(scheduler.PlanCluster(in)) != c.want {
			t.Errorf("%s: %q, want %q", name, preloadsOf(scheduler.PlanCluster(in)), c.want)
		}
	}
}

// Each plan goes through JSON, as to a new leader.
func TestAPreloadIsTriedOnceAndOnceMoreWithAWake(t *testing.T) {
	var previous scheduler.ClusterPlan
	for i, step := range []struct{ desk, want string }{
		{"", "m loading desk"}, {"loaded", "m loaded desk"}, {"", "m ended desk"}, {"asleep", "m ended desk"},
		{"wake asleep", "m waking desk"}, {"wake asleep", "m waking desk"}, {"wake", "m loading desk"}, {"wake loaded", "m loaded desk"},
		{"wake asleep", "m ended desk"}, {"wake asleep", "m ended desk"},
	} {
		in, state := usualTime(), strings.Fields(step.desk)
		in.Previous, in.Expected[0].Wake = previous, slices.Contains(state, "wake")
		if slices.Contains(state, "loaded") {
			in.Nodes[1].Memory.Residents = []scheduler.Occupant{{Digest: "m", Kind: scheduler.OccupantModel, GPUBytes: 4 * gib}}
		}
		if slices.Contains(state, "asleep") {
			putToSleep(&in)
		}
		data, err := json.Marshal(scheduler.PlanCluster(in))
		if previous = (scheduler.ClusterPlan{}); err != nil || json.Unmarshal(data, &previous) != nil || preloadsOf(previous) != step.want {
			t.Fatalf("step %d, %q: %q, want %q (%v)", i, step.desk, preloadsOf(previous), step.want, err)
		}
	}
}
