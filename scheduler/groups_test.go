package scheduler

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// twins are two equal machines that each hold the model, or with split only half of it.
func twins(layers, width int, weights int64, active float64, stepMs, prefill float64, gpu, split bool, gbit, rttMs float64) StageInput {
	m := EvenStageModel(layers, weights, weights/20)
	m.Activation, m.Active, m.Group = 4*width, active, GroupModel{TensorUnits: 8, KVHeads: 8}
	if active < 1 {
		m.Group.ExpertBytes = weights / 100 * 98
	}
	in := StageInput{Model: m, Link: func(int, int) StageLink { return StageLink{RTTMs: rttMs, Goodput: gbit * 0.94e9 / 8} }}
	for _, name := range []string{"a", "b"} {
		read := active * float64(weights)
		n := StageNode{ID: member.ID(name), Name: name, GPU: gpu, Memory: 2 * weights, Decode: read * 1000 / stepMs, Prefill: read * prefill, Groups: true}
		if split {
			n.Memory = weights * 6 / 10
		}
		in.Nodes = append(in.Nodes, n)
	}
	return in
}

// The gains are those of a tensor group over a pipeline in decode, by the break-even formula
// f·T / 4L > pause + RTT/2 + 2·width / bandwidth with assumed hardware.
func TestGroupsAgainstPredictions(t *testing.T) {
	for _, c := range []struct {
		name           string
		layers, width  int
		gib            int64
		active         float64
		stepMs, tokens float64
		gpu            bool
		gains          [3]float64
	}{
		{"CPU, 70B", 80, 8192, 40, 1, 750, 8, false, [3]float64{1.7, 1.8, 1.9}},
		{"CPU, 120B MoE", 36, 2880, 60, 0.05, 65, 80, false, [3]float64{1.2, 1.3, 1.5}},
		{"Strix Halo, 70B", 80, 8192, 40, 1, 200, 100, true, [3]float64{1.2, 1.4, 1.6}},
		{"Strix Halo, 120B MoE", 36, 2880, 60, 0.05, 20, 700, true, [3]float64{0.6, 0.7, 0.9}},
		{"RTX 3090, 32B", 64, 5120, 19, 1, 27, 1200, true, [3]float64{0.5, 0.7, 1.1}},
		{"RTX 3090, 70B", 80, 8192, 40, 1, 56, 550, true, [3]float64{0.7, 0.9, 1.3}},
		{"M4 Max, 70B", 80, 8192, 40, 1, 95, 85, true, [3]float64{0.7, 0.9, 1.1}},
	} {
		for i, link := range [][2]float64{{1, 0.3}, {2.5, 0.2}, {10, 0.05}} {
			for _, split := range []bool{false, true} {
				for _, ratio := range []float64{0.01, 0, 50} {
					in := twins(c.layers, c.width, c.gib<<30, c.active, c.stepMs, c.tokens, c.gpu, split, link[0], link[1])
					in.PromptRatio = ratio
					p, err := PlanStages(in)
					chosen, gain := p.Mode == ModeTensor, c.gains[i]
					if err != nil || chosen && gain < 1 || !chosen && gain >= 1.6 && ratio == 0.01 || chosen && split && ratio == 50 {
						t.Errorf("%s at %v Gbit/s, gain %v, split %v, %v prompt tokens per token: %s (%v)", c.name, link[0], gain, split, ratio, p.Reason, err)
					}
					if !strings.Contains(p.Reason, "not chosen") || !strings.Contains(p.Reason, "tensor group of") || chosen != (p.Rival != nil) {
						t.Errorf("%s: the reason %q does not compare the group", c.name, p.Reason)
					}
				}
			}
		}
	}
}

func TestGroupsAreRatedForTheTraffic(t *testing.T) {
	for prompt, want := range map[float64]StageMode{30: ModeTensor, 15000: ""} {
		in := twins(80, 8192, 40<<30, 1, 750, 8, false, true, 2.5, 0.2)
		in.Traffic = capacity.Traffic{Prompt: prompt, Response: 300, Streams: 1}
		if p, err := PlanStages(in); err != nil || p.Mode != want {
			t.Errorf("prompts of %v tokens: %s (%v)", prompt, p.Reason, err)
		}
	}
}

func TestExpertHelpersBesideAGPU(t *testing.T) {
	const layers, experts, rest = 94, 94 * 1460e6, 94 * 42e6 // Qwen3-235B
	m := EvenStageModel(layers, experts+rest, 3<<30)
	m.Activation, m.Active = 4*4096, (rest+experts/16)/(rest+experts)
	m.Group = GroupModel{TensorUnits: 4, ExpertUnits: 6, KVHeads: 4, ExpertBytes: experts}
	in := StageInput{Model: m, PromptRatio: 1, Link: func(int, int) StageLink { return StageLink{RTTMs: 0.2, Goodput: 290e6} }, Nodes: []StageNode{
		{ID: "a", Name: "a", Memory: 56 << 30, Decode: 55e9, Groups: true},
		{ID: "gpu", Name: "gpu", GPU: true, Memory: 23 << 30, Offload: 56 << 30, Groups: true, Engine: "stock"},
		{ID: "b", Name: "b", Memory: 56 << 30, Decode: 55e9, Groups: true},
	}}
	p, err := PlanStages(in)
	if err != nil || p.Mode != ModeExperts || len(p.Stages) != 3 || p.Stages[2].Name != "gpu" || p.DecodeRate < 1.3*p.Rival.DecodeRate {
		t.Fatal(p.Reason, err)
	}
	in.Nodes[0].Groups, in.Nodes[2].Groups = false, false // older releases
	in.Previous, in.PreviousMode = p.Stages, p.Mode
	if p, err = PlanStages(in); err != nil || p.Mode != "" {
		t.Error(p.Reason, err)
	}
}

func TestGroupsNeedMeasurementsAndKeepTheirShares(t *testing.T) {
	in := twins(80, 8192, 40<<30, 1, 750, 8, false, false, 10, 0.05)
	first, _ := PlanStages(in)
	in.Previous, in.PreviousMode = first.Stages, first.Mode
	in.Nodes[0].Decode, in.Nodes[0].Prefill = 1.5*in.Nodes[0].Decode, 1.5*in.Nodes[0].Prefill
	if again, _ := PlanStages(in); first.Mode != ModeTensor || !slices.Equal(again.Stages, first.Stages) {
		t.Errorf("%s, then %s", first.Reason, again.Reason)
	}
	for name, change := range map[string]func(*StageInput){
		"unmeasured": func(in *StageInput) { in.Nodes[1].Decode = 0 }, "two engines": func(in *StageInput) { in.Nodes[1].Engine = "other" },
		"--stage-mode pipeline": func(in *StageInput) { in.Mode = ModePipeline }, "--stages 2": func(in *StageInput) { in.Count = 2 },
	} {
		in := twins(80, 8192, 40<<30, 1, 750, 8, false, false, 10, 0.05)
		change(&in)
		if p, err := PlanStages(in); err != nil || p.Mode != "" {
			t.Errorf("%s: %s (%v)", name, p.Reason, err)
		}
	}
}

func TestRandomGroupsFit(t *testing.T) {
	rng, groups := rand.New(rand.NewPCG(3, 4)), 0
	for range 1000 {
		in := StageInput{Model: EvenStageModel(2+rng.IntN(60), (1+rng.Int64N(100))<<30, rng.Int64N(8<<30)), Mode: []StageMode{ModeTensor, ModeExperts}[rng.IntN(2)]}
		units := 2 + rng.IntN(15)
		in.Model.Group = GroupModel{units, units, 1 + rng.IntN(8), in.Model.Weights[0] * int64(len(in.Model.Weights)) * 9 / 10}
		for i := range 2 + rng.IntN(5) {
			n := StageNode{ID: member.ID(fmt.Sprint(i)), GPU: rng.IntN(2) == 0, Memory: rng.Int64N(64 << 30), Decode: rng.Float64() * 500e9, Groups: rng.IntN(8) > 0}
			if n.GPU {
				n.Offload = rng.Int64N(64 << 30)
			}
			in.Nodes = append(in.Nodes, n)
		}
		in.Count = rng.IntN(2) * (2 + rng.IntN(len(in.Nodes)-1))
		p, err := PlanStages(in)
		if err != nil || !p.Mode.IsGroup() {
			continue
		}
		groups++
		for _, st := range p.Stages {
			n := in.Nodes[slices.IndexFunc(in.Nodes, func(n StageNode) bool { return n.ID == st.Node })]
			if units -= st.Share; st.Share < 1 || !n.Groups || st.Bytes-st.Offloaded > n.Memory || st.Offloaded > n.Offload {
				t.Fatalf("%+v on %+v", st, n)
			}
		}
		if units != 0 || p.Mode != in.Mode || in.Count != 0 && len(p.Stages) != in.Count || !(p.DecodeRate > 0 && p.PrefillRate > 0) {
			t.Fatalf("%+v for %+v", p, in)
		}
	}
	if groups < 200 {
		t.Errorf("only %d plans are groups", groups)
	}
}

func TestGainCheck(t *testing.T) {
	c := GainCheck{Step: 100 * time.Millisecond, PerToken: 10 * time.Microsecond}
	run := func(steps int, took time.Duration, context int) (lost bool) {
		for range steps {
			lost = c.Observe(took*time.Millisecond, context) || lost
		}
		return lost
	}
	if run(10*gainWindow, 60, 0) || run(10*gainWindow, 300, 30000) || run(gainWindow, 200, 0) || run(gainWindow, 60, 0) {
		t.Error("a group that is faster, or slow for a moment, was given up")
	}
	if !run(gainStrikes*gainWindow, 110, 0) {
		t.Error("a group with a busy rank was kept")
	}
}
