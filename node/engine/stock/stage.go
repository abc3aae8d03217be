package stock

import (
	"context"
	"fmt"
	"math"

	"tandem/node/engine"
	"tandem/node/engine/stageio"
)

const flagCompute = 16 // GGML_TENSOR_FLAG_COMPUTE

// stage is the engine.StageBackend.
type stage struct {
	*model
	port   *stageio.Port
	pieces *stageOverlap
}

func loadStage(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	if err := checkFeature(engine.FeatureStages); err != nil {
		return nil, err
	}
	lib := stageio.Library{TensorGet: symbol("ggml_backend_tensor_get"), TensorSet: symbol("ggml_backend_tensor_set"),
		TypeTraits: symbol("ggml_get_type_traits"), OpName: symbol("ggml_op_name"), Types: tensorTypes(), Computed: flagCompute}
	pieces := newStageOverlap(o, &lib)
	port, err := stageio.Open(o, lib)
	if err != nil {
		return nil, fmt.Errorf("llama: %w", err)
	}
	h := hooks{vocabPath: stageio.VocabPath(o), probe: func(m *model, b *engine.Batch) error { return stage{m, port, pieces}.probe(b) }}
	h.eval, h.evalData = port.Callback()
	pieces.wrap(&h)
	m, err := loadWith(ctx, o, h)
	if err != nil {
		port.Close()
		pieces.close()
		return nil, err
	}
	pieces.enable(m)
	if o.Stage.Rank {
		m.pace = nil // waiting for other ranks would look like a lack of cores
	}
	return stage{m, port, pieces}, nil
}

// isSlice reports whether the model's file was rewritten for a stage or a rank.
func (m *model) isSlice() bool { return m.options.Stage != (engine.StageOptions{}) && m.share == nil }

// probe decodes activations that depend on the tokens, so that a wrong restore shows.
func (s stage) probe(b *engine.Batch) error {
	if s.options.Stage.Rank {
		return s.DecodeRank(b, nil)
	}
	var in, out []float32
	width := s.info.Embedding
	if s.options.Stage.Input {
		for i := range b.Len() * width {
			in = append(in, float32(math.Sin(float64(b.Tokens[i/width]+1)*float64(i%width+1))))
		}
	}
	if s.options.Stage.Output {
		out = make([]float32, b.Len()*width)
	}
	return s.DecodeStage(b, in, out)
}

func (s stage) DecodeStage(b *engine.Batch, in, out []float32) error {
	if s.worthPieces(b, in, out) {
		return s.decodeInPieces(b, in, out)
	}
	return s.port.Step(b, in, out, s.decoder(b))
}

// decoder computes the placeholders that stand for b.
func (s stage) decoder(b *engine.Batch) func(*engine.Batch) error {
	in := inputsOf(b)
	in.text = b.Tokens
	return func(placeholders *engine.Batch) error { return s.decode(placeholders, in) }
}

func (s stage) DecodeRank(b *engine.Batch, exchange func(*engine.Partial) error) error {
	return s.port.StepRank(b, exchange, s.decoder(b))
}

func (s stage) Decode(*engine.Batch) error { return stageio.ErrDecode }

func (s stage) Sample(i int, sampler engine.Sampler, pos int) (engine.Output, error) {
	if s.options.Stage.Output {
		return engine.Output{}, stageio.ErrSample
	}
	return s.model.Sample(i, sampler, pos)
}

func (s stage) Close() {
	s.model.Close()
	s.port.Close()
	s.pieces.close()
}
