package runner

import (
	"slices"
	"testing"

	"tandem/node/engine"
)

func TestLoadLeavesRoomForEvictedModels(t *testing.T) {
	const gib = 1 << 30
	r := engine.LayoutRequest{Trained: 131072, Host: 200 * gib, Limit: 16 * gib, Shape: engine.Shape{MicroBatch: 512, KVType: "f16"},
		Geometry: engine.Geometry{Layers: 32, Embedding: 4096, FeedForward: 14336, Vocab: 32000, KeyLength: 128, ValueLength: 128,
			KVHeads: slices.Repeat([]uint32{8}, 32), WeightBytes: 5 * gib}}
	takes := func(displaced ...engine.Memory) int64 {
		l, err := engine.PlanLayout(leavingRoom(r, displaced, nil))
		if err != nil {
			t.Fatal(err)
		}
		return l.Memory.Total()
	}
	alone, beside, tooLarge := takes(), takes(engine.Memory{Weights: 7 * gib}), takes(engine.Memory{Weights: 12 * gib})
	if alone <= 9*gib || beside > 9*gib || tooLarge != alone {
		t.Errorf("of 16 GiB it takes %d bytes alone, %d beside 7 GiB and %d beside 12 GiB", alone, beside, tooLarge)
	}
}

// TestRoomOnAGPUIsCountedAsThePoolCountsIt: a resident takes less than its estimate, so the driver
// reports memory as free that the pool would not give to the evicted model. It also reports the
// memory of a load that has just been admitted as free.
func TestRoomOnAGPUIsCountedAsThePoolCountsIt(t *testing.T) {
	const gib = 1 << 30
	resident, third := engine.Memory{Device: 6 * gib}, engine.Memory{Device: 7 * gib}
	r := engine.LayoutRequest{Trained: 131072, Host: 200 * gib, Shape: engine.Shape{MicroBatch: 512, KVType: "f16", GPULayers: -1},
		Devices: []engine.Device{{Name: "GPU0", Kind: "gpu", FreeBytes: 21 * gib, TotalBytes: 24 * gib}},
		Geometry: engine.Geometry{Layers: 32, Embedding: 4096, FeedForward: 14336, Vocab: 32000, KeyLength: 128, ValueLength: 128,
			KVHeads: slices.Repeat([]uint32{8}, 32), WeightBytes: 5 * gib}}
	for name, rest := range map[string]engine.LayoutRequest{
		"evicted": leavingRoom(r, []engine.Memory{third}, []engine.Resident{{Memory: resident}}),
		"loading": leavingRoom(r, nil, []engine.Resident{{Memory: resident}, {Memory: third, Loading: true}}),
	} {
		l, err := engine.PlanLayout(rest)
		if err != nil {
			t.Fatal(err)
		}
		all := charged(l, engine.Spec{}).Device + resident.Device + third.Device
		if limit := engine.GPUCapacity(r.Devices); all > limit || l.Offload.Layers <= r.Geometry.Layers {
			t.Errorf("%s: with %d layers on the GPU, the three models count as %d bytes of %d", name, l.Offload.Layers, all, limit)
		}
	}
}

func TestModelStaysOffTheGPUOnlyIfThatIsCheaperThanSwapping(t *testing.T) {
	const mib = 1 << 20
	other := func(device int64) []engine.Resident {
		return []engine.Resident{{Memory: engine.Memory{Device: device}}}
	}
	for name, c := range map[string]struct {
		weights, host   int64
		inUse           []engine.Resident
		contended, pays bool
	}{
		"a small model beside a large one": {600 * mib, 32 << 30, other(7000 * mib), true, true},
		"two large models":                 {5000 * mib, 32 << 30, other(7000 * mib), true, false},
		"a large model beside a small one": {6500 * mib, 32 << 30, other(1500 * mib), true, false},
		"no RAM":                           {600 * mib, 500 * mib, other(7000 * mib), true, false},
		"room for both":                    {600 * mib, 32 << 30, other(2000 * mib), false, false},
	} {
		r := engine.LayoutRequest{Trained: 131072, Host: c.host, Minimal: true, Shape: engine.Shape{MicroBatch: 512, KVType: "f16", GPULayers: -1},
			Devices: []engine.Device{{Name: "GPU0", Kind: "gpu", FreeBytes: 8 << 30, TotalBytes: 8 << 30}},
			Geometry: engine.Geometry{Layers: 32, Embedding: 2048, Vocab: 32000, KeyLength: 128, ValueLength: 128,
				KVHeads: slices.Repeat([]uint32{2}, 32), WeightBytes: c.weights}}
		if s := shareGPU(r, engine.Spec{}, c.inUse); s.contended != c.contended || s.pays != c.pays {
			t.Errorf("%s: contended %v, pays %v", name, s.contended, s.pays)
		}
	}
}

// Three models fit only in their least layouts. The resident has more, and shrinks at its next load.
func TestNoOptionalMemoryWhileAllWouldFitWithout(t *testing.T) {
	const gib = 1 << 30
	r := engine.LayoutRequest{Trained: 131072, Host: 12 * gib, Shape: engine.Shape{MicroBatch: 512, KVType: "f16"},
		Geometry: engine.Geometry{Layers: 32, Embedding: 4096, FeedForward: 14336, Vocab: 32000, KeyLength: 128, ValueLength: 128,
			KVHeads: slices.Repeat([]uint32{8}, 32), WeightBytes: 2 * gib}}
	for least, minimal := range map[int64]bool{4 * gib: true, 10 * gib: false} {
		resident := engine.Resident{Memory: engine.Memory{Weights: 10 * gib}, Least: engine.Memory{Weights: least}}
		if got := leavingRoom(r, []engine.Memory{{Weights: 10 * gib}}, []engine.Resident{resident}); got.Minimal != minimal {
			t.Errorf("beside a resident that needs %d bytes: minimal is %v", least, got.Minimal)
		}
	}
}
