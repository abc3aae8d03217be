package scheduler_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/scheduler"
)

const gib = int64(1) << 30

// fortyGiB has 80 layers of 512 MiB and 1 GiB of buffers per stage.
func fortyGiB() scheduler.StageModel {
	m := scheduler.StageModel{Weights: slices.Repeat([]int64{gib / 2}, 80), Buffers: gib, Activation: 32768, Chunk: capacity.Chunk}
	for cut := 1; cut < 80; cut++ {
		m.Cuts = append(m.Cuts, cut)
	}
	return m
}

func gpuNodes(sizes ...int64) (nodes []scheduler.StageNode) {
	for i, size := range sizes {
		nodes = append(nodes, scheduler.StageNode{ID: member.ID(fmt.Sprint(i)), Name: string(rune('a' + i)), GPU: true, Memory: size * gib})
	}
	return nodes
}

func stageText(p scheduler.StagePlan) string {
	var parts []string
	for _, s := range p.Stages {
		parts = append(parts, fmt.Sprintf("%s:%d", s.Name, s.To-s.From))
	}
	return strings.Join(parts, " ")
}

func TestPlanStages(t *testing.T) {
	type input = scheduler.StageInput
	for _, c := range []struct {
		name   string
		memory []int64
		change func(*input)
		want   string
	}{
		{"fits on one", []int64{24, 48, 24}, nil, "b:80"},
		{"a small disk takes fewer layers", []int64{24, 24}, func(in *input) { in.Nodes[1].Disk = 18 * gib }, "a:44 b:36"},
		{"small disks take another node", []int64{24, 24, 24}, func(in *input) { in.Nodes[1].Disk, in.Nodes[2].Disk = 10*gib, 10*gib }, "a:40 b:20 c:20"},
		{"fewest nodes", []int64{24, 24, 24}, nil, "a:40 b:40"},
		{"cuts follow memory", []int64{24, 12, 8}, nil, "a:44 b:22 c:14"},
		{"cuts follow speed", []int64{40, 40}, func(in *input) {
			in.Nodes[0].Decode, in.Nodes[0].Prefill = 900e9, 30e12
			in.Nodes[1].Decode, in.Nodes[1].Prefill = 300e9, 10e12
		}, "a:78 b:2"},
		{"concurrent long prompts prefer balance", []int64{40, 40}, func(in *input) {
			in.Nodes[0].Decode, in.Nodes[0].Prefill = 900e9, 30e12
			in.Nodes[1].Decode, in.Nodes[1].Prefill = 300e9, 10e12
			in.Traffic = capacity.Traffic{Prompt: 16000, Response: 300, Streams: 3}
		}, "a:60 b:20"},
		{"an unmeasured card is as slow as the slowest", []int64{40, 40}, func(in *input) { in.Nodes[0].Decode, in.Nodes[0].Prefill = 900e9, 30e12 }, "a:40 b:40"},
		{"a fast card beside a large, slow machine", []int64{24, 94}, func(in *input) {
			in.Nodes[0].Decode, in.Nodes[0].Prefill = 700e9, 24e12
			in.Nodes[1].GPU, in.Nodes[1].Decode, in.Nodes[1].Prefill = false, 190e9, 4e12
		}, "b:34 a:46"},
		{"a slow link is avoided", []int64{24, 24, 24}, func(in *input) {
			in.Link = func(from, to int) scheduler.StageLink {
				if from == 1 || to == 1 {
					return scheduler.StageLink{RTTMs: 20}
				}
				return scheduler.StageLink{}
			}
		}, "a:40 c:40"},
		{"two GPUs beat much offload", []int64{24, 24}, func(in *input) { in.Nodes[0].Offload = 64 * gib }, "a:40 b:40"},
		{"two GPUs beat a CPU node", []int64{24, 24, 64}, func(in *input) { in.Nodes[2].GPU = false }, "a:40 b:40"},
		{"little offload beats a CPU stage", []int64{40, 16}, func(in *input) { in.Nodes[0].Offload, in.Nodes[1].GPU = 8*gib, false }, "a:80"},
		{"stages offload if they must", []int64{8, 8}, func(in *input) { in.Nodes[0].Offload, in.Nodes[1].Offload = 16*gib, 16*gib }, "a:40 b:40"},
		{"forced", []int64{48, 48}, func(in *input) { in.Count = 2 }, "a:40 b:40"},
		{"lead first", []int64{8, 40, 40}, func(in *input) { in.LeadFirst = true }, "a:14 b:66"},
		{"previous cuts stay", []int64{24, 24, 24}, func(in *input) {
			in.Previous = []scheduler.Stage{{Node: in.Nodes[2].ID, To: 37}, {Node: in.Nodes[0].ID, From: 37, To: 80}}
		}, "c:37 a:43"},
		{"a spare replaces a lost stage", []int64{24, 24}, func(in *input) {
			in.Previous = []scheduler.Stage{{Node: "gone", To: 37}, {Node: in.Nodes[0].ID, From: 37, To: 80}}
		}, "b:37 a:43"},
	} {
		in := input{Model: fortyGiB(), Nodes: gpuNodes(c.memory...)}
		if c.change != nil {
			c.change(&in)
		}
		if p, err := scheduler.PlanStages(in); err != nil || stageText(p) != c.want {
			t.Errorf("%s: %s (%s), %v; want %s", c.name, stageText(p), p.Reason, err, c.want)
		}
	}
}

func TestPlanStagesNamesMissingMemory(t *testing.T) {
	for count, want := range []string{"6.0 GiB of memory is missing", "17.0 GiB of memory is missing", "6.0 GiB", "--stages 3: only 2"} {
		_, err := scheduler.PlanStages(scheduler.StageInput{Model: fortyGiB(), Nodes: gpuNodes(24, 12), Count: count})
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("--stages %d: %v; want %s", count, err, want)
		}
	}
}

// With equal layers, the fewest nodes are known: the largest ones, each filled with whole groups.
// Only unlike speeds are a reason for more.
func TestPlanStagesProperties(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		m, group := fortyGiB(), 1<<r.IntN(3)
		m.Cuts = slices.DeleteFunc(m.Cuts, func(cut int) bool { return cut%group != 0 })
		sizes := make([]int64, 1+r.IntN(9))
		for i := range sizes {
			sizes[i] = 1 + r.Int64N(24)
		}
		in := scheduler.StageInput{Model: m, Nodes: gpuNodes(sizes...)}
		alike := seed%2 == 0
		for i := range in.Nodes {
			in.Nodes[i].Decode = r.Float64() * 1e12
			if alike {
				in.Nodes[i].Decode = 1e12 + in.Nodes[i].Decode/11
			}
		}
		fewest, held := 0, 0
		for _, size := range slices.Backward(slices.Sorted(slices.Values(sizes))) {
			if held < 80 {
				fewest, held = fewest+1, held+int(size-1)*2/group*group
			}
		}
		p, err := scheduler.PlanStages(in)
		if held < 80 {
			if e, ok := errors.AsType[*scheduler.StageMemoryError](err); !ok || e.Missing <= 0 || e.Missing < e.Need-e.Free {
				t.Fatalf("seed %d: %v for %v", seed, err, sizes)
			}
			continue
		}
		if err != nil || alike && len(p.Stages) != fewest || p.Stages[len(p.Stages)-1].To != 80 {
			t.Fatalf("seed %d: %s, %v; want %d stages on %v", seed, stageText(p), err, fewest, sizes)
		}
		from, used := 0, map[string]bool{}
		for _, s := range p.Stages {
			if s.From != from || s.To <= from || s.To%group != 0 || used[s.Name] || s.Bytes > sizes[s.Name[0]-'a']*gib {
				t.Fatalf("seed %d: invalid stage %+v on %v", seed, s, sizes)
			}
			from, used[s.Name] = s.To, true
		}
		slices.Reverse(in.Nodes)
		if again, _ := scheduler.PlanStages(in); !reflect.DeepEqual(again, p) {
			t.Fatalf("seed %d: the order of the nodes changed %s to %s", seed, stageText(p), stageText(again))
		}
	}
}

func TestGPUStageHasBuffersInRAMToo(t *testing.T) {
	m := scheduler.EvenStageModel(10, 1000, 0)
	m.Buffers = 100
	for ram, fits := range map[int64]bool{699: false, 700: true} {
		if _, err := scheduler.PlanStages(scheduler.StageInput{Model: m, Nodes: []scheduler.StageNode{{GPU: true, Memory: 500, Offload: ram}}}); (err == nil) != fits {
			t.Errorf("%d bytes of RAM: %v", ram, err)
		}
	}
}

func TestANearlyFullGPUCostsANodeNoLayer(t *testing.T) {
	m := scheduler.EvenStageModel(10, 100, 0)
	m.Buffers, m.Host = 30, make([]int64, 10)
	for gpu := range int64(60) {
		nodes := []scheduler.StageNode{{ID: "a", Memory: 80}, {ID: "b", GPU: true, Memory: gpu, Offload: 80}}
		if _, err := scheduler.PlanStages(scheduler.StageInput{Model: m, Nodes: nodes}); err != nil {
			t.Errorf("with %d bytes free on the GPU: %v", gpu, err)
		}
	}
}
