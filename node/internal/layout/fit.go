package layout

import (
	"cmp"
	"math"
	"slices"
)

// Sample is what an engine allocates, in bytes, for one sequence of a model with 16-bit KV and
// sliding-window layers that hold the whole context, and with Outputs logits.
type Sample struct {
	Context, MicroBatch int
	Cache, Compute      int64
}

// Fit returns a geometry that accounts for two samples, of which the second has the longer context.
// The cache is matched, and the compute buffer is at least covered. g must have PerLayer.
func (g Geometry) Fit(short, long Sample) Geometry {
	tokens := float64(long.Context - short.Context)
	tokenBytes := max(0, float64(long.Cache-short.Cache)/tokens)
	g = g.withRows(tokenBytes / 2)
	g = g.withState(max(0, float64(short.Cache)-tokenBytes*float64(short.Context)))

	micro := float64(long.MicroBatch)
	cellBytes := float64(long.Compute-short.Compute) / tokens / micro
	if masks := g.flashMasks(Shape{Context: long.Context, Sequences: 1}) / float64(long.Context); math.Round(cellBytes) > masks {
		g.ScoreBytes = max(g.ScoreBytes, 1, int(math.Ceil(min(cellBytes-plainMaskBytes, 1<<20))))
	}
	for _, sample := range []Sample{short, long} {
		estimate, _ := EstimateMemory(g, Shape{Context: sample.Context, Sequences: 1, MicroBatch: sample.MicroBatch, Stock: true, FewOutputs: true}) // f16 is valid
		if missing := sample.Compute - estimate.Compute; missing > 0 {
			g.FeedForward = cmp.Or(g.FeedForward, 4*g.Embedding) + int(math.Ceil(float64(missing)/(12*micro)))
		}
	}
	return g
}

// withRows scales the rows of the layers, so that a token has so many values in all. Layers
// without rows get some only if none has any.
func (g Geometry) withRows(values float64) Geometry {
	rows := make([]float64, len(g.PerLayer))
	var sum float64
	for i, l := range g.PerLayer {
		rows[i] = float64(g.KVHeads[i])*float64(g.KeyLength+g.ValueLength) - float64(l.LatentValues)
		sum += rows[i]
	}
	g.PerLayer = slices.Clone(g.PerLayer)
	g.KVHeads = make([]uint32, len(rows))
	g.KeyLength = 1
	g.ValueLength = 0
	for i, row := range rows {
		share := 1 / float64(len(rows))
		if sum > 0 {
			share = row / sum
		}
		g.KVHeads[i] = uint32(min(math.Ceil(values*share), math.MaxUint32))
		g.PerLayer[i].LatentValues = 0
	}
	return g
}

// withState gives a sequence a recurrent state of so many bytes. g.PerLayer is changed in place.
func (g Geometry) withState(state float64) Geometry {
	for i := range g.PerLayer {
		l := &g.PerLayer[i]
		l.StateBytes = bytes(state * float64(l.StateBytes) / float64(max(g.StateBytes, 1)))
	}
	g.StateBytes = bytes(state)
	g.CanRollback = g.StateBytes > 0
	return g
}
