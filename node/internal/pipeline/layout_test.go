package pipeline

import (
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

// llama70B searches layouts for a 70B Q4 model on nodes with 16 GiB of RAM and a GPU each.
func llama70B(gpuGiB ...int64) search {
	const layers, layerBytes = 80, 490 << 20
	g := engine.Geometry{Layers: layers, Embedding: 8192, FeedForward: 28672, Vocab: 128256, KeyLength: 1,
		KVHeads: slices.Repeat([]uint32{2048}, layers), PerLayer: slices.Repeat([]engine.LayerGeometry{{WeightBytes: layerBytes}}, layers)}
	s := search{shape: engine.Shape{MicroBatch: 512, KVType: "f16", GPULayers: -1},
		sizes: &sizes{whole: g, first: g, weights: slices.Repeat([]int64{layerBytes}, layers), output: 820 << 20, cuts: everyCut(layers), trained: 131072, active: 1}}
	for i, gib := range gpuGiB {
		name := string(rune('a' + i))
		s.input.Nodes = append(s.input.Nodes, stageNode(member.ID(name), name, 16<<30, gib<<30))
	}
	return s
}

func TestAutomaticContextSuitsAgents(t *testing.T) {
	for _, c := range []struct {
		gpus                         []int64
		need, stages, context, slots int
	}{
		{[]int64{23, 23}, 0, 2, 16384, 1},
		{[]int64{23, 23, 23}, 0, 3, 32768, 2},
		{[]int64{23, 23, 23, 23}, 0, 3, 32768, 2},
		{[]int64{23, 23, 23}, 60000, 3, 65536, 1},
		{[]int64{23, 23, 23, 23}, 128000, 4, 131072, 1},
	} {
		s := llama70B(c.gpus...)
		l, err := s.choose(c.need)
		if err != nil || len(l.Stages) != c.stages || l.context != c.context || l.slots != c.slots || l.onCPU > 0 {
			t.Errorf("%+v: got %d × %d, %s, %v", c, l.slots, l.context, l.Reason, err)
		}
	}
}

func TestLayoutsCoverTheirLimitAndKeepTheirCuts(t *testing.T) {
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 0))
		gpus := make([]int64, 3+random.IntN(3))
		for i := range gpus {
			gpus[i] = 8 * random.Int64N(4)
		}
		s := llama70B(gpus...)
		need := 1 + random.IntN(s.limit())
		l, err := s.choose(need)
		if err != nil || l.context < need {
			t.Fatalf("seed %d: a context of %d for %d tokens: %v", seed, l.context, need, err)
		}
		s.input.Previous = l.Stages
		if again, _ := s.choose(need); !s.keepsCuts(again) {
			t.Errorf("seed %d: %s became %s", seed, l.Reason, again.Reason)
		}
	}
}

func TestSpareTakesOverTheSameLayers(t *testing.T) {
	before, _ := llama70B(23, 16, 23).choose(0)
	s := llama70B(23, 16, 23, 23, 0)
	s.input.Nodes = slices.Delete(s.input.Nodes, 1, 2)
	s.input.Previous = withSpares(before.Stages, s.input.Nodes)
	if after, err := s.choose(0); err != nil || !s.keepsCuts(after) {
		t.Errorf("%s became %s: %v", before.Reason, after.Reason, err)
	}
}

func TestAnotherGPUReplacesOnlyAnOffloadedPipeline(t *testing.T) {
	var running layout
	for i, want := range []bool{false, true, false} {
		s := llama70B(slices.Repeat([]int64{16}, i+2)...)
		s.input.Previous = running.Stages
		l, err := s.choose(running.context)
		if err != nil || l.replaces(running) != want {
			t.Errorf("%s after %s: want %v, %v", l.Reason, running.Reason, want, err)
		}
		running = l
	}
}

func TestElectionAndCandidates(t *testing.T) {
	peer := func(state member.State, r *reports.StageReport) fleet.Peer {
		return fleet.Peer{Member: member.Member{State: state}, Load: reports.LoadReport{Stages: r}}
	}
	holds := &reports.StageReport{Protocol: wire.Version, Splits: []string{"m"}}
	leads := &reports.StageReport{Protocol: wire.Version, Heads: map[string]*api.Pipeline{"m": {}}}
	peers := map[member.ID]fleet.Peer{
		"0 older": peer(member.Alive, nil), "0 newer": peer(member.Alive, &reports.StageReport{Protocol: wire.Version + 1}),
		"1": peer(member.Draining, leads), "2": peer(member.Alive, holds), "3": peer(member.Alive, holds), "4": peer(member.Alive, leads),
	}
	if nodes := candidates(peers); len(nodes) != 3 || nodes[0].ID != "2" {
		t.Errorf("candidates: %+v", nodes)
	}
	for _, want := range []member.ID{"4", "2", "3", "1", ""} {
		if got, _ := elect(peers, "m"); got != want {
			t.Fatalf("elected %q, want %q", got, want)
		}
		delete(peers, want)
	}
}

func TestHistoryReplacesADamagedFile(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	if err := os.WriteFile(filepath.Join(dir, historyFile), []byte(`{"version":1,"plans":[`), 0o600); err != nil {
		t.Fatal(err)
	}
	openHistory(dir, log).recordPlan(wire.Plan{Digest: "m", Generation: 3})
	if plan, _ := openHistory(dir, log).lookup("m"); plan.Generation != 3 {
		t.Errorf("got %+v", plan)
	}
}

func TestModelLargerThanAllGPUsStillUsesThem(t *testing.T) {
	for _, need := range []int{30000, 60000, 128000} {
		s := llama70B(23, 15, 11)
		for i := range s.input.Nodes {
			s.input.Nodes[i].Offload = 64 << 30
		}
		l, err := s.choose(need)
		if err != nil || len(l.Stages) != 3 || l.context < need {
			t.Errorf("%d tokens: %s, %v", need, l.Reason, err)
		}
		t.Log(l.Reason)
	}
}

func TestNeedBeyondTheFreeMemoryGetsTheLongestContext(t *testing.T) {
	s := llama70B(23, 23, 23)
	for i := range s.input.Nodes {
		s.input.Nodes[i].Offload = 0
	}
	limit := s.limit()
	if l, err := s.choose(limit + 1); err != nil || l.context != limit || limit <= contextTarget {
		t.Errorf("a context of %d, want %d: %v", l.context, limit, err)
	}
}

func TestStagesNeedNoMoreThanTheHeadPlans(t *testing.T) {
	for _, name := range []string{"llama", "qwen3", "gpt-oss"} {
		path := filepath.Join(t.TempDir(), "m.gguf")
		if err := os.WriteFile(path, gguftest.Files(gguftest.Named(strings.Replace(name, "gpt-oss", "llama", 1), 6))[0], 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := gguf.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if name == "gpt-oss" { // its last stage has an embedding table beside the output head
			f.Architecture, f.Metadata[name+".block_count"] = name, uint32(6)
		}
		m, err := slice.Describe(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, gpuLayers := range []int{0, -1} {
			shape := engine.Shape{Context: 4096, Sequences: 1, MicroBatch: 512, KVType: "f16", GPULayers: gpuLayers}
			planned := newSizes(f, m).model(shape)
			for _, st := range [][2]int{{0, 2}, {2, 4}, {4, 6}, {0, 6}} {
				want := planned.Buffers - stageSlack + 1024 // the slack would hide the tensors of so small a model
				for i := st[0]; i < st[1]; i++ {
					want += planned.Weights[i] + planned.KV[i]
				}
				if st[1] == m.Layers {
					want += planned.Output
				}
				got, err := engine.EstimateMemory(runner.StageGeometry(m, st[0], st[1]), shape)
				if err != nil || got.Total()+got.Device > want {
					t.Errorf("%s, layers %v, --gpu-layers %d: %d bytes, but %d planned: %v", name, st, gpuLayers, got.Total()+got.Device, want, err)
				}
			}
		}
	}
}

func TestExpertsOnTheCPUGetLargeBatchesIfEveryStageHasRoom(t *testing.T) {
	for name, c := range map[string]struct {
		gpus  []int64
		ram   int64 // MiB of each node
		batch int
	}{
		"offloaded":           {[]int64{12, 12}, 16 << 10, 2048},
		"no RAM for buffers":  {[]int64{12, 12}, 12 << 10, 0},
		"more than experts":   {[]int64{4, 4}, 32 << 10, 0},
		"all on GPUs":         {[]int64{23, 23, 23}, 16 << 10, 0},
		"a stage without GPU": {[]int64{12, 0}, 20 << 10, 0},
	} {
		s := llama70B(c.gpus...)
		s.expertBatch, s.shape.Context, s.shape.Sequences = 2048, 8192, 1
		for i := range s.sizes.whole.PerLayer {
			s.sizes.whole.PerLayer[i].ExpertBytes = 400 << 20
		}
		for i, n := range s.input.Nodes {
			s.input.Nodes[i] = stageNode(n.ID, n.Name, c.ram<<20, c.gpus[i]<<30)
		}
		if l, err := s.choose(0); err != nil || l.batch != c.batch {
			t.Errorf("%s: batch %d, want %d: %s, %v", name, l.batch, c.batch, l.Reason, err)
		}
	}
}

func everyCut(layers int) (cuts []int) {
	for cut := 1; cut < layers; cut++ {
		cuts = append(cuts, cut)
	}
	return cuts
}
