package layout_test

import (
	"math/rand/v2"
	"testing"

	"tandem/node/internal/layout"
)

func TestExpertsOnTheCPU(t *testing.T) {
	type request = layout.LayoutRequest
	for name, c := range map[string]struct {
		change           func(*request)
		batch            int
		unmapped, cached bool
	}{
		"default":          {func(*request) {}, 2048, true, true},
		"--batch 4096":     {func(r *request) { r.ExpertBatch = 4096 }, 4096, true, true},
		"--batch 512":      {func(r *request) { r.ExpertBatch = 512 }, 512, true, true},
		"little RAM":       {func(r *request) { r.Host = 20 << 30 }, 2048, false, false},
		"a full GPU":       {func(r *request) { r.Devices[0].FreeBytes = 5400 << 20 }, 1024, true, false},
		"embedded engine":  {func(r *request) { r.Shape.Stock = false }, 2048, false, false},
		"all on a big GPU": {func(r *request) { r.Devices[0].FreeBytes = 24 << 30 }, 512, false, false},
	} {
		r := layoutRequest("Qwen3-30B-A3B", 8)
		r.Shape.Stock = true
		r.Need, r.Trained = 32768, 32768
		c.change(&r)
		l, err := layout.PlanLayout(r)
		if _, cached := layout.WithExpertCache(r, l); err != nil || l.Shape.Context != 32768 || l.Shape.MicroBatch != c.batch || l.Unmapped != c.unmapped || cached != c.cached {
			t.Errorf("%s: %v, unmapped %v, cache %v, %v; want %d, %v, %v", name, l, l.Unmapped, cached, err, c.batch, c.unmapped, c.cached)
		}
	}
}

func TestLargeMicroBatchesAndExpertCachesFitAndCostNoContext(t *testing.T) {
	rng, caches := rand.New(rand.NewPCG(3, 4)), 0
	for range 100 {
		r := layoutRequest("Qwen3-30B-A3B", 2+rng.Int64N(20))
		r.Host, r.Limit, r.Shape.Stock = 16<<30+rng.Int64N(32<<30), rng.Int64N(2)*(22<<30+rng.Int64N(16<<30)), true
		l, err := layout.PlanLayout(r)
		narrow := r
		narrow.ExpertBatch = 0
		n, narrowErr := layout.PlanLayout(narrow)
		if (err == nil) != (narrowErr == nil) || l.Shape.Context < n.Shape.Context || l.Offload.Layers < n.Offload.Layers {
			t.Fatalf("%v (%v) is worse than %v (%v)", l, err, n, narrowErr)
		}
		c, ok := layout.WithExpertCache(r, l)
		if !ok {
			continue
		}
		caches++
		m := c.Memory
		if c.ExpertCache <= 0 || m.Device+m.Compute > r.Devices[0].FreeBytes || m.Total() > r.Host || r.Limit > 0 && m.Total()+m.Device > r.Limit ||
			c.Offload.Layers != l.Offload.Layers || c.Shape.Context != l.Shape.Context || c.Shape.Sequences != l.Shape.Sequences {
			t.Fatalf("host %d, limit %d: %v takes %+v instead of %v", r.Host, r.Limit, c, m, l)
		}
	}
	if caches < 10 {
		t.Errorf("only %d layouts had a cache", caches)
	}
}

// The stock engine has one mask of f16.
func TestMasksOfALongContextLeaveRoomForExperts(t *testing.T) {
	g := layoutRequest("Qwen3-30B-A3B", 8).Geometry
	buffers := func(context int) int64 {
		m, _ := layout.EstimateMemory(g, layout.Shape{Context: context, Sequences: 1, MicroBatch: 2048, GPULayers: -1, Stock: true, FewOutputs: true})
		return m.Compute
	}
	if got := buffers(2*131072) - buffers(131072); got != 512<<20 {
		t.Errorf("131,072 tokens add %d MiB, want 512", got>>20)
	}
}
