package layout_test

import (
	"testing"

	"tandem/node/internal/layout"
)

func TestStagesShareTheirSlots(t *testing.T) {
	for _, tt := range []struct {
		model    string
		gpu      int64
		slots    int
		unmapped bool
	}{
		{"Llama-3.1-8B", 12, 4, false},
		{"Qwen3-30B-A3B", 12, 4, true},
		{"Gemma-3-27B", 48, 1, false}, // a stage keeps all rows of its sliding windows
	} {
		r := layoutRequest(tt.model, tt.gpu)
		r.Shape.Context, r.Shape.Sequences, r.Shape.Stock = 32768, 1, true
		one, err := layout.FixedLayout(r)
		if err != nil {
			t.Fatal(err)
		}
		l := layout.ShareSlots(r, one, 4)
		if l.Shape.Sequences != tt.slots || l.Shape.Unified != (tt.slots > 1) || l.Memory != one.Memory || l.Unmapped != tt.unmapped {
			t.Errorf("%s: %v, unmapped %v; with one slot %v", tt.model, l, l.Unmapped, one)
		}
	}
}

// Without sliding windows or recurrent state, slots in a pool cost nothing.
func TestPoolCostsNoContextOrLayer(t *testing.T) {
	for model, shape := range modelShapes {
		for gpu := int64(6); gpu <= 48; gpu += 3 {
			r := layoutRequest(model, gpu)
			r.Host = 128 << 30
			pooled, err := layout.PlanLayout(r)
			r.Sharing = layout.Sharing{}
			whole, _ := layout.PlanLayout(r)
			costs := pooled.Slower(whole) || pooled.Shape.Context != whole.Shape.Context || pooled.Shape.CPUExperts != whole.Shape.CPUExperts
			if err != nil || costs && shape.window == 0 {
				t.Errorf("%s on %d GiB: %v (%v), against %v", model, gpu, pooled, err, whole)
			}
			if pooled.Shape.Sequences < 4 && (shape.window == 0 || pooled.SlotCost == "") {
				t.Errorf("%s on %d GiB: %v", model, gpu, pooled)
			}
		}
	}
}
