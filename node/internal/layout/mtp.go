package layout

import "slices"

// Sizes of a multi-token prediction head's context, in tokens.
const (
	MTPWindow = 1024            // that it attends to
	MTPCells  = MTPWindow + 256 // of its KV cache per sequence, with room for a draft
	MTPBatch  = 128             // computed at once
)

// MTPGeometry describes a multi-token prediction head. The zero value is none.
type MTPGeometry struct {
	WeightBytes int64 // of a separate file; a head in the model's file is among its layers
	RowValues   int   // K and V of a token; 0 for an assistant, which reads the model's
	Layers      int   // last layers of the model's file that are the head
}

// MTPBytes is the memory of the head beside the output layer, and that on the host.
func (g Geometry) MTPBytes(s Shape) (output, host int64) {
	if !s.MTP || g.MTP == (MTPGeometry{}) {
		return 0, 0
	}
	slots, width := int64(s.Sequences), int64(g.Embedding)
	cells := slots * MTPCells
	output = g.MTP.WeightBytes + cells*int64(g.MTP.RowValues)*2
	if g.MTP.RowValues == 0 {
		cells = int64(s.attended())
	} else {
		host = slots * MTPWindow * width * 4 // the hidden states that it has yet to see
	}
	activations := 4 * (8*width + 3*max(int64(g.FeedForward), 4*width))
	output += MTPBatch*(activations+6*cells) + 4*slots*int64(g.Vocab)
	return output, host + 4*width*int64(s.MicroBatch+2*MTPBatch) + computeBase
}

// withMTP counts the head as part of the output layer and of what stays on the host. The stock
// engine does not load the layers of a head that is not used.
func (g Geometry) withMTP(s Shape) Geometry {
	if s.Stock && !s.MTP && g.MTP.Layers > 0 && g.MTP.Layers < len(g.PerLayer) {
		g.PerLayer = slices.Clone(g.PerLayer)
		for i := len(g.PerLayer) - g.MTP.Layers; i < len(g.PerLayer); i++ {
			g.WeightBytes -= g.PerLayer[i].WeightBytes
			g.PerLayer[i].WeightBytes = 0
			g.PerLayer[i].ExpertBytes = 0
		}
	}
	output, host := g.MTPBytes(s)
	g.WeightBytes, g.OutputBytes, g.InputBytes = g.WeightBytes+output+host, g.OutputBytes+output, g.InputBytes+host
	return g
}
