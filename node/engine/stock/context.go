package stock

// #include "shim.h"
import "C"

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
	"tandem/node/internal/loadopts"
)

const (
	cellPadding    = 256  // llama.cpp rounds the size of a cache up to this
	wholeBatchMin  = 2048 // tokens of a text that must be embedded in one batch
	attentionChunk = 128  // llama.cpp's attention is much slower for fewer rows of a sequence
	embedPieceMax  = 512  // tokens computed at once of a text that need not be
)

// exactAttention keeps K and V in 32 bits, which flash attention does not. Only tests set it.
var exactAttention bool

func padCells(n int) int { return (n + cellPadding - 1) / cellPadding * cellPadding }

func (m *model) openContext() error {
	p, err := m.contextParams()
	if err != nil {
		return err
	}
	// For more logits, ggml would copy an output layer in RAM to the GPU, and reserve its size there.
	if o := &m.options; o.Stage == (engine.StageOptions{}) && !m.info.Pooled && o.Outputs >= offloadBatch && o.Sequences < offloadBatch &&
		len(m.gpus) > 0 && o.GPULayers > 0 && o.GPULayers <= m.info.Layers {
		o.Outputs = offloadBatch - 1
		m.info.Outputs = o.Outputs
	}
	p.n_outputs_max, p.moe_cache_size = C.uint32_t(m.options.Outputs), C.size_t(m.options.ExpertCacheBytes)
	if m.pool, err = m.newPool(); err != nil {
		return err
	}
	if !m.info.Pooled && !m.splitsTensors() && checkFeature(engine.FeatureBlocks) == nil {
		defer m.findTensors(&p)()
	}
	log, warnings := logged(func() {
		m.buffers.Collect(func() {
			m.captureBackends(func() { m.ctx, err = m.newContext(m.weights, p) })
		})
	})
	if err != nil {
		return err
	}
	if m.ctx == 0 {
		if strings.Contains(log, "cache type") {
			return fmt.Errorf("%s; use --kv-type f16", loading.Cause(log))
		}
		return errors.New(cmp.Or(log, "the context could not be created"))
	}
	m.onClose(func() { api.FreeContext(m.ctx) })
	api.AttachPool(m.ctx, m.pool, m.pool)
	if len(m.adapters) > 0 && api.SetAdapters(m.ctx, m.adapters, len(m.adapters), m.scales) != 0 {
		return errors.New("the LoRA adapters could not be applied")
	}
	if !m.info.Pooled && strings.Contains(warnings, "Flash Attention not supported") {
		m.info.Warnings = append(m.info.Warnings, "flash attention is not available for this model on these devices, "+
			"so attention is slower and takes more GPU memory than estimated; a smaller --ctx or --batch takes less")
	}
	m.describeContext()
	return nil
}

// newContext returns 0 if llama.cpp fails, which logs why.
func (m *model) newContext(weights uintptr, p C.st_llama_context_params) (ctx uintptr, err error) {
	if m.share == nil || weights != m.weights {
		return newContext(weights, p), nil
	}
	if p.moe_cache_size > 0 {
		restore, err := m.share.allowExpertCache(weights)
		if err != nil {
			return 0, err
		}
		defer restore()
	}
	err = m.share.createContext(func() { ctx = newContext(weights, p) })
	return ctx, err
}

// streams is the number of streams of the KV cache.
func (m *model) streams() int {
	if m.unified != nil {
		return 1
	}
	return m.info.Sequences
}

func (m *model) splitsTensors() bool { return m.options.SplitMode == "tensor" && len(m.gpus) > 1 }

// contextParams also chooses Info.Context and Info.WindowRows. Flash attention stays
// automatic, as in llama-server; V is stored by rows even where that turns it off.
func (m *model) contextParams() (C.st_llama_context_params, error) {
	o, info := m.options, &m.info
	p := contextDefaults()
	info.Context = cmp.Or(o.Context, info.ContextTrain, 1)
	if info.ContextTrain > 0 && engine.HasLearnedPositions(info.Architecture) {
		info.Context = min(info.Context, info.ContextTrain)
	}
	cells, batch, micro := padCells(info.Context), o.Batch, min(o.Batch, o.MicroBatch)
	pooling := archNumber(m.weights, "pooling_type")
	sequences := o.Sequences
	switch {
	case o.Unified:
		cells = padCells(o.KVPool)
		m.unified = &unifiedCache{scratch: engine.SeqID(sequences)}
		if info.Recurrent { // other caches take sequence ids beyond their number of sequences
			sequences++
			p.n_rs_seq = C.uint32_t(max(0, min(o.Rollback, micro-2, cells-2)))
		}
		// llama.cpp reuses the cells that have left a window, however many it has.
		if info.SlidingWindow > 0 && info.SlidingWindow < info.Context {
			info.WindowRows = padCells(info.SlidingWindow + micro)
			batch = micro
		}
	case !info.Pooled:
		cells *= o.Sequences // each has a stream of its own
		// llama.cpp sizes the ring as window + micro-batch. A block must still be there
		// after the batch that completes it.
		ring := max(info.SlidingWindow, o.Block) + micro
		if o.CompactWindow && info.SlidingWindow > 0 && !info.Recurrent && padCells(ring) < info.Context {
			info.WindowRows = padCells(ring)
			batch, micro = ring-info.SlidingWindow, ring-info.SlidingWindow
		}
		if info.Recurrent {
			// The tokens that can be rolled back must be fewer than a micro-batch.
			p.n_rs_seq = C.uint32_t(max(0, min(o.Rollback, micro-2, cells-2)))
		}
	case isCausal(m.weights) && (pooling <= poolingNone || pooling == poolingLast || pooling == poolingRank):
		// The last token has seen the whole text, so its row needs no pooling.
		p.pooling_type, micro = poolingNone, min(micro, embedPieceMax)
		if pooling == poolingRank {
			p.pooling_type = poolingRank
		}
	default:
		batch = min(info.Context, max(batch, wholeBatchMin))
		micro = batch
	}
	if cells > math.MaxInt32 {
		return p, fmt.Errorf("the KV cache would have %d cells, but at most %d are possible; lower --ctx or --parallel", cells, math.MaxInt32)
	}
	p.n_ctx, p.n_seq_max = C.uint32_t(cells), C.uint32_t(sequences)
	p.n_batch, p.n_ubatch = C.uint32_t(max(batch, sequences)), C.uint32_t(micro) // llama.cpp reserves an output per sequence
	p.n_threads, p.n_threads_batch = C.int32_t(o.Threads), C.int32_t(o.Threads)
	p.type_k = C.int32_t(loadopts.KVTypes[o.KVType])
	if exactAttention {
		p.type_k, p.flash_attn_type = typeF32, 0
	}
	p.type_v = p.type_k
	p.embeddings, p.kv_unified, p.swa_full = C.bool(info.Pooled), C.bool(info.Pooled || o.Unified), info.WindowRows == 0
	p.cb_eval, p.cb_eval_user_data = C.uintptr_t(uintptr(m.hooks.eval)), C.uintptr_t(uintptr(m.hooks.evalData))
	info.Batch = batch
	if info.WindowRows > 0 {
		info.Batch = min(o.Batch, o.MicroBatch)
	}
	return p, nil
}

// newPool starts ggml's threads. Without a pool they would be started for every batch.
func (m *model) newPool() (uintptr, error) {
	var start func(*C.st_ggml_threadpool_params) uintptr
	var stop func(uintptr)
	if !bindCPU(&start, "ggml_threadpool_new") || !bindCPU(&stop, "ggml_threadpool_free") {
		return 0, errors.New("the CPU backend has no thread pool; run `tandem engine install`")
	}
	p := withRoom[C.st_ggml_threadpool_params]()
	api.PoolDefaults(p, int32(m.options.Threads))
	pool := start(p)
	if pool == 0 {
		return 0, errors.New("the compute threads could not be started")
	}
	m.onClose(func() { stop(pool) })
	return pool, nil
}

func (m *model) describeContext() {
	info := &m.info
	m.memory = api.Memory(m.ctx)
	info.Batch = min(info.Batch, int(api.Batch(m.ctx)))
	info.MicroBatch = min(info.Batch, int(api.MicroBatch(m.ctx)))
	info.CanCut = m.memory != 0 && !info.Recurrent
	info.Rollback = int(api.Rollback(m.ctx))
	if info.Pooled {
		pooling := api.Pooling(m.ctx)
		m.pools, info.Ranks = pooling != poolingNone, pooling == poolingRank
		info.MicroBatch, info.Embedding = info.Batch, int(api.OutputWidth(m.weights))
	}
	if info.Ranks {
		info.Embedding = int(api.Classes(m.weights))
	}
	if m.memory == 0 || m.pools {
		info.Context = min(info.Context, info.Batch)
	}
	if info.Unified = m.unified != nil; info.Unified {
		info.KVPool = m.options.KVPool
	}
	m.sequences = make([]sequence, info.Sequences)
	m.allocateBatch()
}
