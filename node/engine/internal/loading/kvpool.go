package loading

import (
	"tandem/internal/platform"
	"tandem/node/engine"
)

// WithinPool returns options that take no more memory than their KVPool allows. If the sequences can
// neither be unified nor take only the pages in use, these are the whole contexts that fit into it.
// mapped is the result of compute.MapBuffers.
func WithinPool(o engine.LoadOptions, mapped, usesGPU bool) engine.LoadOptions {
	switch {
	case o.Embeddings || o.KVPool == 0:
		o.KVPool = 0
		o.Unified = false
	case !o.Unified && (usesGPU || !mapped || !platform.Overcommits()):
		o.Sequences = wholeContexts(o.KVPool, o.Context, o.Sequences)
		o.KVPool = 0
	}
	return o
}

// DescribePool sets the pool of a loaded model with a stream for each sequence. If its rows cannot be
// found, their pages cannot be returned either, and it uses only the streams that fit.
func DescribePool(info *engine.Info, pool int) {
	if pool > 0 && len(info.KV.Layers) == 0 {
		info.Sequences = wholeContexts(pool, info.Context, info.Sequences)
	} else {
		info.KVPool = pool
	}
}

func wholeContexts(pool, context, sequences int) int { return min(max(pool/context, 1), sequences) }
