package llama

// #include "abi.h"
import "C"

import (
	"context"
	"fmt"

	"tandem/node/engine"
	"tandem/node/engine/stageio"
)

// stage is the engine.StageBackend.
type stage struct {
	*model
	port *stageio.Port
	last bool
}

func loadStage(ctx context.Context, o Options) (engine.Backend, error) {
	port, err := stageio.Open(engine.LoadOptions(o), stageio.Library{
		TensorGet: uintptr(C.ggml_backend_tensor_get), TensorSet: uintptr(C.ggml_backend_tensor_set),
		TypeTraits: uintptr(C.ggml_get_type_traits), Types: C.GGML_TYPE_COUNT,
	})
	if err != nil {
		return nil, fmt.Errorf("llama: %w", err)
	}
	eval, data := port.Callback()
	m, err := loadWith(ctx, o, uintptr(eval), uintptr(data))
	if err != nil {
		port.Close()
		return nil, err
	}
	return &stage{model: m, port: port, last: !o.Stage.Output}, nil
}

func (s *stage) DecodeStage(b *engine.Batch, in, out []float32) error {
	return s.port.Step(b, in, out, s.model.Decode)
}

func (s *stage) Decode(*engine.Batch) error { return stageio.ErrDecode }

func (s *stage) Sample(i int, sampler engine.Sampler, pos int) (engine.Output, error) {
	if !s.last {
		return engine.Output{}, stageio.ErrSample
	}
	return s.model.Sample(i, sampler, pos)
}

func (s *stage) Close() {
	s.model.Close()
	s.port.Close()
}
