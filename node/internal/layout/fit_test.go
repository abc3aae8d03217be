package layout_test

import (
	"math/rand/v2"
	"testing"

	"tandem/node/internal/layout"
)

// An engine whose buffers grow linearly with the context is never underestimated at another context.
func TestFitCoversWhatTheEngineAllocates(t *testing.T) {
	const micro = 512
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		state, token := r.Int64N(100<<20)*r.Int64N(2), 2*r.Int64N(100<<10)
		fixed, scores := r.Int64N(2<<30), r.Int64N(500)
		sample := func(context int) layout.Sample {
			return layout.Sample{Context: context, MicroBatch: micro, Cache: state + token*int64(context), Compute: fixed + scores*micro*int64(context)}
		}
		g := smol()
		g.PerLayer = make([]layout.LayerGeometry, g.Layers)
		g = g.Fit(sample(8192), sample(16384))
		for _, context := range []int{8192, 65536} {
			got, err := layout.EstimateMemory(g, layout.Shape{Context: context, Sequences: 1, MicroBatch: micro, Stock: true})
			want := sample(context)
			rounding := int64(2*g.Layers*context) + want.Cache/20 + (layout.SlotSnapshots+1)*state // with padding and checkpoints
			if err != nil || got.KV < want.Cache-1024 || got.KV > want.Cache+rounding || got.Compute < want.Compute {
				t.Fatalf("%+v, %v for %+v", got, err, want)
			}
		}
	}
}
