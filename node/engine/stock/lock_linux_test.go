package stock

import (
	"testing"

	"tandem/node/engine"
)

// The results must not depend on which of the CPU's experts are page-locked, nor on a driver that refuses some.
func testLockedWeights(t *testing.T) {
	const all = 1 << 30
	path := eightLayers(t, "qwen35moe")
	withLocked := func(o *engine.LoadOptions, bytes int64) {
		*o = lateOptions(*o, 1)
		o.Batch, o.CPUExperts, o.LockedBytes = 64, 4, bytes
	}
	run := func(bytes int64) (logits []float32, buffers int) {
		o := engine.LoadOptions{Path: path, Context: 256, Sequences: 1, Threads: 1}
		withLocked(&o, bytes)
		m := loadOptions(t, o)
		return feed(t, m, 0, 1, 0, 64, 65), len(m.locked)
	}
	stage := func(bytes int64) (logits []float32, locked int64) {
		m := loadCut(t, path, 0, 4, func(o *engine.LoadOptions) { withLocked(o, bytes) }).(graphStage).model
		var b engine.Batch
		for pos := range 64 {
			b.Add(engine.Token(pos), pos, 0, false)
		}
		must(t, m.probeCut(&b))
		return m.probed, m.share.locked
	}

	want, _ := stage(0)
	_, experts := stage(all)
	got, locked := stage(experts / 2)
	sameLogits(t, "a stage", got, want)
	if locked == 0 || locked > experts/2 {
		t.Errorf("a stage has locked %d of %d bytes, want half", locked, experts)
	}

	want, _ = run(0)
	for bytes, wantBuffers := range map[int64]int{experts / 2: 6, all: 12} {
		got, buffers := run(bytes)
		sameLogits(t, "a whole model", got, want)
		if buffers != wantBuffers {
			t.Errorf("%d bytes allowed %d locked tensors, want %d", bytes, buffers, wantBuffers)
		}
	}

	allocate, lockedType, granted := api.NewBuffer, api.PinnedType(api.DeviceByName(lateGPUs[0])), 0
	defer func() { api.NewBuffer = allocate }()
	api.NewBuffer = func(bufferType uintptr, n int) uintptr {
		if bufferType == lockedType && int64(n) == experts/12 {
			if granted++; granted > 2 { // as CUDA does
				bufferType = api.CPUBufferType()
			}
		}
		return allocate(bufferType, n)
	}
	got, buffers := run(all)
	sameLogits(t, "after a refusal", got, want)
	if buffers != 2 {
		t.Errorf("%d tensors have left the mapping, although the driver has locked two", buffers)
	}
}
