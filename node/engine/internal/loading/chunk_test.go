package loading

import (
	"testing"

	"tandem/node/engine"
)

func TestOffloadChunk(t *testing.T) {
	for _, c := range []struct {
		kind                  string
		layers, experts, want int
	}{{"gpu", -1, 0, 0}, {"gpu", 33, 0, 0}, {"gpu", 20, 0, 512}, {"gpu", 33, 8, 512}, {"cpu", 0, 0, 0}} {
		info := engine.Info{Layers: 32, MicroBatch: 512, Devices: []engine.Device{{Kind: c.kind}}}
		if got := OffloadChunk(engine.LoadOptions{GPULayers: c.layers, CPUExperts: c.experts}, info); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
