package sim

import "testing"

func TestALayerSplitSpeedsUpPrefillOnly(t *testing.T) {
	nodes, err := ParseNodes("RTX3090,RTX3090/2,RTX3090*2", reference(Q4), NodeSpec{})
	if err != nil {
		t.Fatal(err)
	}
	one, layers, tensors := nodes[0].Engine, nodes[1].Engine, nodes[2].Engine
	if layers.ComputeRate < 1.7*one.ComputeRate || layers.WeightsMs != one.WeightsMs || tensors.WeightsMs >= one.WeightsMs {
		t.Errorf("one GPU: %+v; split by layer: %+v; by tensor: %+v", one, layers, tensors)
	}
}
