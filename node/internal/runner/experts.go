package runner

import (
	"context"
	"errors"
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/engines"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// ExpertBatch is the largest micro-batch of a model with experts on the CPU.
func ExpertBatch(c config.Config) int {
	if c.Auto.Batch {
		return layout.AutoExpertBatch
	}
	return c.Batch
}

// ExpertCacheState says whether a loaded model caches the experts of its CPU on the GPU.
type ExpertCacheState string

// The states of an expert cache.
const (
	ExpertCacheImpossible ExpertCacheState = "" // no experts on the CPU, or too little memory
	ExpertCacheOff        ExpertCacheState = "off"
	ExpertCacheOn         ExpertCacheState = "on"
	ExpertCacheFailed     ExpertCacheState = "failed" // the model did not load with it
)

// expertCacheOf is the state of a pipeline. One stage with a cache makes it worth measuring.
func expertCacheOf(p *contract.Pipeline) ExpertCacheState {
	for _, state := range []ExpertCacheState{ExpertCacheOn, ExpertCacheFailed, ExpertCacheOff} {
		if slices.ContainsFunc(p.Stages, func(s contract.Stage) bool { return s.ExpertCache == string(state) }) {
			return state
		}
	}
	return ExpertCacheImpossible
}

// openPlanned opens a planned layout, or its alternative with an expert cache if that is wanted.
func (rn *Runner) openPlanned(ctx context.Context, model models.Model, spec engine.Spec, r engine.LayoutRequest, l engine.Layout, m *Model) (engine.Backend, error) {
	state := ExpertCacheImpossible
	if cached, ok := layout.WithExpertCache(r, l); ok && rn.WantsExpertCache != nil {
		if state = ExpertCacheOff; rn.WantsExpertCache(model, false) {
			backend, err := rn.openLayout(ctx, model, spec, cached, m)
			if err == nil {
				m.ExpertCache = ExpertCacheOn
			}
			if err == nil || ctx.Err() != nil || errors.Is(err, engines.ErrReplaced) {
				return backend, err
			}
			rn.env.Log.Warn("loading with an expert cache failed; retrying without it", "model", spec.Name, "error", err)
			state = ExpertCacheFailed
		}
	}
	backend, err := rn.openLayout(ctx, model, spec, l, m)
	if err == nil {
		m.ExpertCache = state
	}
	return backend, err
}

// Reload retires the engine of a lease, and loads its model again with the same context.
func (rn *Runner) Reload(ctx context.Context, m models.Model, lease *engine.Lease, why string) error {
	need := lease.Engine().Info().Context
	keeping := &rn.Layouts.history(m, GenerateSpec(m)).keeping
	keeping.Store(int64(need))
	defer keeping.Store(0)
	lease.Retire(why)
	defer rn.Layouts.demand(GenerateSpec(m), need)()
	return rn.Preload(ctx, m, 0, why)
}
