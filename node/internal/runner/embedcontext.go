package runner

import (
	"context"
	"fmt"
	"time"

	"tandem/node/engine"
	"tandem/node/models"
)

// withEmbedContext sizes an embedding engine. Longer texts than the model was trained for
// say little, and an encoder's memory grows with their square: --ctx may be meant for the
// agents of another model.
func withEmbedContext(o engine.LoadOptions, m models.Model, tokens int) engine.LoadOptions {
	o.Embeddings = true
	o.Context = min(tokens, max(m.Info.ContextLength, textTokens), engine.BatchMax)
	if m.Info.ContextLength > 0 && engine.HasLearnedPositions(m.Info.Architecture) {
		o.Context = min(o.Context, m.Info.ContextLength)
	}
	o.Batch, o.MicroBatch = o.Context, o.Context
	if !m.Info.IsEncoder && m.Info.Pooling != "mean" && m.Info.Pooling != "cls" { // its last token has seen all: it is computed in pieces
		o.MicroBatch = min(o.Context, MicroBatch)
	}
	return o
}

// planEmbedLimit is the longest input that this node embeds or reranks. An automatic context
// doubles for as long as its buffers take at most half of the memory beside the weights.
func (ls *Layouts) planEmbedLimit(m models.Model) int {
	r := ls.requestAlone(m, EmbedSpec(m))
	limit := withEmbedContext(engine.LoadOptions{}, m, ls.env.Config.Context).Context
	for ls.env.Config.Auto.Context {
		o := withEmbedContext(engine.LoadOptions{}, m, 2*limit)
		r.Shape.Context, r.Shape.MicroBatch = o.Context, o.MicroBatch
		l, err := engine.PlanLayout(r)
		if o.Context == limit || err != nil || 2*(l.Memory.KV+l.Memory.Compute) > r.Host-l.Memory.Weights {
			break
		}
		limit = o.Context
	}
	return limit
}

// AcquireEmbedder leases an embedding engine for the inputs that tokenize returns, none
// longer than limit. As for chat, an automatic context that is too short is reloaded.
func (rn *Runner) AcquireEmbedder(ctx context.Context, m models.Model, keepAlive *time.Duration,
	tokenize func(eng *engine.Engine, limit int) ([][]engine.Token, error)) (*engine.Lease, error) {
	spec := EmbedSpec(m)
	if err := rn.dropChanged(m, spec); err != nil {
		return nil, err
	}
	lease, err := rn.Pool.Acquire(ctx, spec)
	if err != nil {
		return nil, err
	}
	info := lease.Engine().Info()
	limit := min(info.Context, info.MicroBatch)
	if most := rn.Layouts.EmbedContext(m); most > rn.env.Config.Context {
		limit = max(limit, most)
	}
	inputs, err := tokenize(lease.Engine(), limit)
	if err != nil {
		lease.Release(keepAlive)
		return nil, err
	}
	need := 1
	for _, input := range inputs {
		for need < len(input) {
			need *= 2
		}
	}
	need = min(need, limit)
	defer rn.Layouts.demand(spec, need)()
	for range 2 { // a load that is under way may not have seen the demand
		if lease.Engine().Info().Context >= need {
			break
		}
		why := fmt.Sprintf("an input needs a context of %d tokens", need)
		lease.Retire(why)
		if lease, err = rn.Pool.Preload(ctx, spec, why); err != nil {
			return nil, err
		}
	}
	return lease, nil
}

// EmbedContext is this node's context for embedding or reranking with a model.
func (ls *Layouts) EmbedContext(m models.Model) int { return ls.LocalOffer(m).embedLimit }
