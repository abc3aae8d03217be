package stock

// #include "shim.h"
import "C"

import (
	"cmp"
	"errors"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
)

// encoderOnly is the engine.ImageEncoder. Its model has neither weights nor a context.
type encoderOnly struct{ *visionModel }

var _ engine.ImageEncoder = encoderOnly{}

func loadEncoder(o engine.LoadOptions) (engine.Backend, error) {
	m := &model{options: loading.Defaults(o)}
	for _, step := range []func() error{m.loadShapes, m.describeWeights, m.loadVocab, m.startThreads} {
		if err := step(); err != nil {
			m.Close()
			return nil, errors.New(loading.Cause(err.Error()))
		}
	}
	m.info.MicroBatch, m.info.Embedding, m.sequences = m.options.MicroBatch, m.inputWidth, make([]sequence, m.info.Sequences)
	v, err := addProjector(m)
	if err != nil {
		m.Close()
		return nil, err
	}
	return encoderOnly{v}, nil
}

// loadShapes reads no tensor. libmtmd needs the hyperparameters, which vocab_only would skip.
func (m *model) loadShapes() (err error) {
	p := C.st_model_defaults(api.ModelDefaults)
	p.no_alloc, p.load_mode, p.use_extra_bufts = true, loadModeNone, false
	p.devices, p.n_gpu_layers = pinned(&m.pins, []uintptr{0}), 0
	if m.weights, err = loadModel(m.options.Path, p, nil); err == nil {
		m.onClose(func() { api.FreeModel(m.weights) })
	}
	return err
}

func (e encoderOnly) Copy(src, dst engine.SeqID, _ int) error {
	err := cmp.Or(e.checkSeq(src), e.checkSeq(dst))
	if err == nil {
		e.spans[dst] = e.spans[src]
	}
	return err
}

func (encoderOnly) Decode(*engine.Batch) error {
	return errors.New("llama: only the model's projector is loaded")
}
