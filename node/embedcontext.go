package node

import (
	"context"
	"fmt"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models"
)

// withEmbedContext sizes an embedding engine. Longer texts than the model was trained for
// say little, and an encoder's memory grows with their square: --ctx may be meant for the
// agents of another model.
func withEmbedContext(o llama.Options, m models.Model, tokens int) llama.Options {
	o.Embeddings = true
	o.Context = min(tokens, max(m.Info.ContextLength, textTokens), llama.BatchMax)
	o.Batch, o.MicroBatch = o.Context, o.Context
	if !m.Info.IsEncoder && m.Info.Pooling != "mean" && m.Info.Pooling != "cls" { // its last token has seen all: it is computed in pieces
		o.MicroBatch = min(o.Context, MicroBatch)
	}
	return o
}

// planEmbedLimit is the longest input that this node embeds or reranks. An automatic context
// doubles for as long as its buffers take at most half of the memory beside the weights.
func (n *Node) planEmbedLimit(m models.Model) int {
	r := n.requestAlone(m, embedding(m))
	limit := withEmbedContext(llama.Options{}, m, n.cfg.Context).Context
	for n.cfg.Auto.Context {
		o := withEmbedContext(llama.Options{}, m, 2*limit)
		r.Shape.Context, r.Shape.MicroBatch = o.Context, o.MicroBatch
		l, err := engine.PlanLayout(r)
		if o.Context == limit || err != nil || 2*(l.Memory.KV+l.Memory.Compute) > r.Host-l.Memory.Weights {
			break
		}
		limit = o.Context
	}
	return limit
}

// acquireEmbedder leases an embedding engine for the inputs that tokenize returns, none
// longer than limit. As for chat, an automatic context that is too short is reloaded.
func (n *Node) acquireEmbedder(ctx context.Context, m models.Model, keepAlive *time.Duration,
	tokenize func(eng *engine.Engine, limit int) ([][]engine.Token, error)) (*engine.Lease, error) {
	spec := embedding(m)
	lease, err := n.pool.Acquire(ctx, spec)
	if err != nil {
		return nil, err
	}
	info := lease.Engine().Info()
	limit := min(info.Context, info.MicroBatch)
	if most := n.embedContext(m); most > n.cfg.Context {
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
	defer n.layouts.demand(spec, need)()
	for range 2 { // a load that is under way may not have seen the demand
		if lease.Engine().Info().Context >= need {
			break
		}
		lease.Retire(fmt.Sprintf("an input needs a context of %d tokens", need))
		if lease, err = n.pool.Acquire(ctx, spec); err != nil {
			return nil, err
		}
	}
	return lease, nil
}
