package runner

import (
	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/stageplan"
	"tandem/node/models/gguf"
)

// summaryGeometry treats all layers of a model as equal.
func summaryGeometry(s gguf.Summary) engine.Geometry {
	return engine.Geometry{WeightBytes: s.WeightBytes, Layers: s.Layers, Embedding: s.Embedding, Vocab: s.VocabSize,
		KVHeads: s.KVHeads, KeyLength: s.KeyLength, ValueLength: s.ValueLength}
}

// Headers sizes models by their headers.
var Headers = stageplan.Reader(func(f *gguf.File) engine.Geometry { return calc.FromGGUF(f).Geometry() })

// EncoderBytes is the memory of a vision projector: its weights, and as much again for its buffers.
func EncoderBytes(projectorBytes int64) int64 { return 2 * projectorBytes }

func withProjector(g engine.Geometry, projectorBytes int64) engine.Geometry {
	g.EncoderBytes = EncoderBytes(projectorBytes)
	return g
}
