package stageplan

import (
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/scheduler"
)

// llama70B searches layouts for a 70B Q4 model on nodes with 16 GiB of RAM and a GPU each.
func llama70B(gpuGiB ...int64) Search {
	const layers, layerBytes = 80, 490 << 20
	g := layout.Geometry{Layers: layers, Embedding: 8192, FeedForward: 28672, Vocab: 128256, KeyLength: 1,
		KVHeads: slices.Repeat([]uint32{2048}, layers), PerLayer: slices.Repeat([]layout.LayerGeometry{{WeightBytes: layerBytes}}, layers)}
	s := Search{Shape: layout.Shape{MicroBatch: 512, KVType: "f16", GPULayers: -1},
		Sizes: &Sizes{Whole: g, first: g, weights: slices.Repeat([]int64{layerBytes}, layers), output: 820 << 20, cuts: everyCut(layers), trained: 131072, Active: 1}}
	for i, gib := range gpuGiB {
		name := string(rune('a' + i))
		s.Input.Nodes = append(s.Input.Nodes, Node(member.ID(name), name, capacity.Space{Host: 16 << 30, GPU: gib << 30}))
	}
	return s
}

func TestAutomaticContextSuitsAgents(t *testing.T) {
	for _, c := range []struct {
		gpus                         []int64
		need, stages, context, slots int
	}{
		{[]int64{23, 23}, 0, 2, 16384, 1},
		{[]int64{23, 23, 23}, 0, 3, 90112, 1},
		{[]int64{23, 23, 23, 23}, 0, 3, 90112, 1},
		{[]int64{23, 23, 23}, 60000, 3, 90112, 1},
		{[]int64{23, 23, 23, 23}, 128000, 4, 131072, 1},
	} {
		s := llama70B(c.gpus...)
		l, err := s.Choose(c.need)
		if err != nil || len(l.Stages) != c.stages || l.Context != c.context || l.Slots != c.slots || l.Offloaded() > 0 {
			t.Errorf("%+v: got %d × %d, %s, %v", c, l.Slots, l.Context, l.Reason, err)
		}
	}
}

func TestCutsLeaveRoomForADraftModel(t *testing.T) {
	for _, c := range []struct {
		draft    int64
		reserved bool
	}{{1 << 30, true}, {8 << 30, false}} {
		s := llama70B(23, 23)
		s.Head, s.Draft = "a", c.draft
		l, err := s.Choose(0)
		if err != nil || l.Offloaded() > 0 {
			t.Fatalf("%+v: %s, %v", c, l.Reason, err)
		}
		stage := l.Stages[slices.IndexFunc(l.Stages, func(st scheduler.Stage) bool { return st.Node == s.Head })]
		if left := s.Input.Nodes[0].Memory - stage.Bytes; left >= c.draft+2*layout.ContextBytes != c.reserved {
			t.Errorf("%+v: %d MiB are left on the head by %s", c, left>>20, l.Reason)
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
		need := 1 + random.IntN(s.Limit())
		l, err := s.Choose(need)
		if err != nil || l.Context < need {
			t.Fatalf("seed %d: a context of %d for %d tokens: %v", seed, l.Context, need, err)
		}
		s.Input.Previous = l.Stages
		if again, _ := s.Choose(need); !s.keepsCuts(again) {
			t.Errorf("seed %d: %s became %s", seed, l.Reason, again.Reason)
		}
	}
}

func TestSpareTakesOverTheSameLayers(t *testing.T) {
	before, _ := llama70B(23, 16, 23).Choose(0)
	s := llama70B(23, 16, 23, 23, 0)
	s.Input.Nodes = slices.Delete(s.Input.Nodes, 1, 2)
	s.Input.Previous = WithSpares(before.Stages, s.Input.Nodes)
	if after, err := s.Choose(0); err != nil || !s.keepsCuts(after) {
		t.Errorf("%s became %s: %v", before.Reason, after.Reason, err)
	}
}

func TestAnotherGPUReplacesOnlyAnOffloadedPipeline(t *testing.T) {
	var running Layout
	for i, want := range []bool{false, true, false} {
		s := llama70B(slices.Repeat([]int64{16}, i+2)...)
		s.Input.Previous = running.Stages
		l, err := s.Choose(0)
		if err != nil || (i > 0 && l.GainOver(running) > 0.1) != want {
			t.Errorf("%s after %s: want %v, %v", l.Reason, running.Reason, want, err)
		}
		running = l
	}
}

func TestModelLargerThanAllGPUsStillUsesThem(t *testing.T) {
	for _, need := range []int{30000, 60000, 128000} {
		s := llama70B(23, 15, 11)
		for i := range s.Input.Nodes {
			s.Input.Nodes[i].Offload = 64 << 30
		}
		l, err := s.Choose(need)
		if err != nil || len(l.Stages) != 3 || l.Context < need {
			t.Errorf("%d tokens: %s, %v", need, l.Reason, err)
		}
		t.Log(l.Reason)
	}
}

func TestNeedBeyondTheFreeMemoryGetsTheLongestContext(t *testing.T) {
	s := llama70B(23, 23, 23)
	for i := range s.Input.Nodes {
		s.Input.Nodes[i].Offload = 2 << 30 // for buffers
	}
	limit := s.Limit()
	if l, err := s.Choose(limit + 1); err != nil || l.Context != limit || limit <= capacity.ContextTarget {
		t.Errorf("a context of %d, want %d: %v", l.Context, limit, err)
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
		s.ExpertBatch, s.Shape.Context, s.Shape.Sequences = 2048, 8192, 1
		s.Sizes.Active = 0.21 // one expert of 32
		for i := range s.Sizes.Whole.PerLayer {
			s.Sizes.Whole.PerLayer[i].ExpertBytes = 400 << 20
		}
		for i, n := range s.Input.Nodes {
			s.Input.Nodes[i] = Node(n.ID, n.Name, capacity.Space{Host: c.ram << 20, GPU: c.gpus[i] << 30})
		}
		if l, err := s.Choose(0); err != nil || l.Batch != c.batch {
			t.Errorf("%s: batch %d, want %d: %s, %v", name, l.Batch, c.batch, l.Reason, err)
		}
	}
}

func TestCutsLeaveRAMForLargeMicroBatches(t *testing.T) {
	for ram := int64(5 << 10); ram <= 12<<10; ram += 512 {
		s := llama70B(12, 12)
		s.ExpertBatch, s.Shape.Context, s.Shape.Sequences, s.Input.Count = 2048, 8192, 1, 2
		s.Sizes.Active = 0.21
		for i := range s.Sizes.Whole.PerLayer {
			s.Sizes.Whole.PerLayer[i].ExpertBytes = 400 << 20
		}
		s.Input.Nodes[0].Offload, s.Input.Nodes[1].Offload = 32<<30, ram<<20
		if l, err := s.Choose(0); err != nil || l.Batch != 2048 {
			t.Errorf("with %d MiB on the second node, the batch is %d: %s, %v", ram, l.Batch, l.Reason, err)
		}
	}
}

func everyCut(layers int) (cuts []int) {
	for cut := 1; cut < layers; cut++ {
		cuts = append(cuts, cut)
	}
	return cuts
}
