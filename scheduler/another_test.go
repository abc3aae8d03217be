package scheduler_test

import (
	"math/rand/v2"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/scheduler"
)

func TestAnotherMachineNeverSlowsAPipeline(t *testing.T) {
	turn := func(p scheduler.StagePlan) float64 {
		return capacity.TurnPrefill/p.PrefillRate + capacity.TurnDecode/p.DecodeRate
	}
	worst := 0.0
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 88))
		nodes := gpuNodes(make([]int64, 2+random.IntN(4))...)
		for i := range nodes {
			n := &nodes[i]
			n.Memory = (8 + random.Int64N(41)) * gib
			n.Offload = 64 * gib
			n.Decode = 100e9 + 800e9*random.Float64()
			n.Prefill = 30 * n.Decode
		}
		before, _ := scheduler.PlanStages(scheduler.StageInput{Model: fortyGiB(), Nodes: nodes[1:]})
		after, err := scheduler.PlanStages(scheduler.StageInput{Model: fortyGiB(), Nodes: nodes})
		// Each node that the plan gives back is worth a tenth.
		freed := max(0, len(before.Stages)-len(after.Stages))
		ratio := turn(after) / turn(before) / (1 + 0.1*float64(freed))
		if worst = max(worst, ratio); err != nil || ratio > capacity.SpeedMargin {
			t.Errorf("seed %d: %.2f times as long: %s became %s: %v", seed, ratio, before.Reason, after.Reason, err)
		}
	}
	t.Logf("the worst ratio is %.2f", worst)
}

// The wait is computed here, not taken from the scheduler's estimate. It is the time to the first
// token, and the share of decoding that Tuning.DecodeWeight gives it; with 1, the whole request.
func TestAnotherMachineNeverSlowsARequest(t *testing.T) {
	moved := 0
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 88))
		r := scheduler.Request{Model: "m", Tokens: 1 + random.IntN(32768), Expected: 1 + random.IntN(500), BlockTokens: 64, BytesPerToken: 128 << 10, Seed: seed}
		s := scheduler.State{Entry: nodeID(0)}
		s.Tuning.DecodeWeight = []float64{0.3, 1}[seed%2]
		ms := map[member.ID]float64{}
		var before float64
		for i := range 4 {
			rate := 100 + 4000*random.Float64()
			pace := 40000 / rate * (0.5 + random.Float64())
			m := scheduler.Model{Name: "m", Ready: true, Slots: 4, PrefillRate: scheduler.Figure{Value: rate}, PrefillContext: 1e9,
				Decode: []scheduler.Pace{{Streams: 1, Ms: pace}}, LoadMs: float64(random.IntN(2) * random.IntN(20000))}
			s.Nodes = append(s.Nodes, scheduler.Node{ID: nodeID(i), State: member.Alive, Models: []scheduler.Model{m}})
			ms[nodeID(i)] = m.LoadMs + 1000*float64(r.Tokens)/rate + s.Tuning.DecodeWeight*pace*float64(r.Expected)
			d, err := scheduler.Place(s, r)
			if err != nil || i > 0 && ms[d.Node] > capacity.SpeedMargin*before {
				t.Errorf("seed %d: %.0f ms became %.0f with node %d: %s, %v", seed, before, ms[d.Node], i, d.Reason, err)
			}
			if ms[d.Node] < before {
				moved++
			}
			before = ms[d.Node]
		}
	}
	if moved < 1000 {
		t.Errorf("only %d requests gained", moved)
	}
}
