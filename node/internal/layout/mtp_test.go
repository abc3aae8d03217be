package layout_test

import (
	"testing"

	"tandem/node/internal/layout"
)

func TestMTPHeadIsBudgetedAndYields(t *testing.T) {
	const head = 300 << 20
	r := layout.LayoutRequest{Geometry: smol(), Trained: 8192, Host: 8 << 30,
		Shape: layout.Shape{Context: 8192, Sequences: 2, MicroBatch: 512, KVType: "f16", GPULayers: -1, Stock: true}}
	r.Geometry.PerLayer, r.Geometry.OutputBytes = make([]layout.LayerGeometry, 30), r.Geometry.WeightBytes
	r.Geometry.MTP = layout.MTPGeometry{WeightBytes: head, RowValues: 384}
	plan := func(mtp bool, host, gpu int64) layout.Layout {
		t.Helper()
		r.Shape.MTP, r.Host, r.Devices = mtp, host, nil
		if gpu > 0 {
			r.Devices = []layout.Device{{Name: "GPU0", Kind: "gpu", FreeBytes: gpu, TotalBytes: gpu}}
		}
		l, err := layout.PlanLayout(r)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	const rows, hidden = 2 * layout.MTPCells * 384 * 2, 2 * layout.MTPWindow * 576 * 4
	plain, with := plan(false, 8<<30, 8<<30), plan(true, 8<<30, 8<<30)
	if !with.Shape.MTP || with.Memory.Device < plain.Memory.Device+head+rows || with.Memory.Total() < plain.Memory.Total()+hidden {
		t.Errorf("on a GPU: %+v, without the head %+v", with, plain)
	}
	if tight := plan(true, 8<<30, plain.Memory.Device+plain.Memory.Compute+512<<20+head/2); tight.Shape.MTP || tight.Offload.Layers != 31 {
		t.Errorf("the head displaces a layer: %+v", tight)
	}
	plain, with = plan(false, 8<<30, 0), plan(true, 8<<30, 0)
	if !with.Shape.MTP || with.Memory.Total() < plain.Memory.Total()+head+rows+hidden {
		t.Errorf("on the CPU: %+v, without the head %+v", with, plain)
	}
	if tight := plan(true, plain.Memory.Total(), 0); tight.Shape.MTP || tight.Memory != plain.Memory {
		t.Errorf("with room for the model only: %+v", tight)
	}
}

func TestAnUnusedHeadInTheModelsFileTakesNoMemory(t *testing.T) {
	r := onCards("Llama-3.1-8B", "3090")
	r.Shape.Context = 8192
	counted := mustPlan(t, r)
	r.Geometry.MTP = layout.MTPGeometry{RowValues: 2048, Layers: 1}
	unused := mustPlan(t, r)
	r.Shape.MTP = true
	used := mustPlan(t, r)
	head := r.Geometry.PerLayer[r.Geometry.Layers-1].WeightBytes
	if head == 0 || counted.Memory.Device-unused.Memory.Device != head || used.Memory.Device < counted.Memory.Device {
		t.Errorf("a head of %d bytes: %+v as a layer, %+v unused, %+v used", head, counted.Memory, unused.Memory, used.Memory)
	}
}
