package kvcache

import (
	"testing"

	"tandem/kvstore/block"
	"tandem/node/engine"
)

// KV of a model with two sets of rope factors is not restored where the context makes the
// engine use the other one. Files of Phi-3 do not say longrope.
func TestKVNamesTheRopeFactors(t *testing.T) {
	phi := map[string]any{"phi3.rope.scaling.original_context_length": uint32(4096)}
	for _, test := range []struct {
		metadata map[string]any
		context  int
		want     block.LongRope
	}{
		{phi, 4096, block.LongRopeShort},
		{phi, 8192, block.LongRopeLong},
		{nil, 131072, block.LongRopeNone},
		{nil, 262144, block.LongRopeLong},
	} {
		info := engine.Info{Architecture: "phi3", Context: test.context, ContextTrain: 131072}
		if got := longRope(info, test.metadata); got != test.want {
			t.Errorf("%v, a context of %d: %d, want %d", test.metadata, test.context, got, test.want)
		}
	}
}
