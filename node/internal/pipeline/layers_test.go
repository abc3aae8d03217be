package pipeline

import (
	"testing"

	"tandem/node/engine"
)

func TestExpertsOnAGPUGetWholeChunks(t *testing.T) {
	for _, c := range []struct {
		kind           string
		experts, flat  bool
		chunkMin, want int
	}{
		{"gpu", true, false, 128, 512},
		{"gpu", true, false, 2048, 2048},
		{"gpu", false, true, 128, 128},
		{"cpu", true, false, 128, 128},
	} {
		info := withStepCosts(engine.Info{ChunkMin: c.chunkMin, MicroBatch: 2048, Devices: []engine.Device{{Kind: c.kind}}}, c.experts, true)
		if info.ChunkMin != c.want || info.FlatSteps != c.flat {
			t.Errorf("%+v: chunks of %d tokens, flat steps %t", c, info.ChunkMin, info.FlatSteps)
		}
	}
}
