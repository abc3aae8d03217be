package runner

import (
	"testing"

	"tandem/node/engine"
)

func TestAnIdleNodeDoesNotPlanItsGPUsAgain(t *testing.T) {
	gpu := func(gib int64) []engine.Device {
		return []engine.Device{{Name: "CUDA0", Kind: "gpu", FreeBytes: gib << 30, TotalBytes: 12 << 30}}
	}
	r := engine.LayoutRequest{Geometry: Headers.File(qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), 0), Trained: 32768, Devices: gpu(12),
		Shape: engine.Shape{MicroBatch: 512, GPULayers: -1, Stock: true}}
	var plan usualPlan
	for _, step := range []struct {
		what         string
		host, gpu    int64 // GiB
		fits, replan bool
	}{
		{"the first offer", 32, 12, true, true},
		{"a little less RAM", 31, 12, true, false},
		{"much less RAM", 20, 12, true, true},
		{"a desktop on the GPU", 20, 11, true, true},
		{"no change", 20, 11, true, false},
		{"the model no longer fits", 20, 11, false, true},
	} {
		r.Host = step.host << 30
		if got := plan.update(r, gpu(step.gpu), step.fits); got != step.replan || plan.fast.Context != r.Trained {
			t.Errorf("%s: planned again: %v, with a fast context of %d", step.what, got, plan.fast.Context)
		}
	}
}
