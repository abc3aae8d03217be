package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
)

// openBlocks connects a request with the prefix cache and decides where the rest of its
// prompt's KV comes from; nil if the model has no prefix cache. mayAsk allows remote prefill.
func (n *Node) openBlocks(m target, loaded *loadedModel, r *engine.Request, mayAsk bool) *sequenceBlocks {
	b := loaded.kept.Load().openWith(r.Salt, slices.Concat(r.Tokens, r.Generated), retention(r.NoDiskCache), n.goFunc)
	if b == nil {
		return nil
	}
	b.cost = n.ratesOf(m.Model, loaded.engine.Stats()).prefillCost
	b.way = n.chooseWay(m, r.Label, b, mayAsk)
	r.Blocks = b
	r.Kept, _ = b.found()
	return b
}

func retention(noDisk bool) kvstore.Retention {
	if noDisk {
		return kvstore.RAMOnly
	}
	return kvstore.AnyTier
}

// open is openWith for blocks that any tier may hold.
func (m *keptModel) open(tenant string, prompt []engine.Token, spawn func(func())) *sequenceBlocks {
	return m.openWith(tenant, prompt, kvstore.AnyTier, spawn)
}

// openWith looks up the cached blocks of one sequence; nil if the model has no prefix
// cache. spawn runs its goroutines.
func (m *keptModel) openWith(tenant string, prompt []engine.Token, r kvstore.Retention, spawn func(func())) *sequenceBlocks {
	if m == nil || m.reason != "" {
		return nil
	}
	b := &sequenceBlocks{model: m, tenant: tenant, prompt: prompt, root: m.keeper.key.Root(m.fingerprint, tenant), retention: r,
		spawn: spawn, cost: ModelRates{}.prefillCost, closed: make(chan struct{})}
	b.ids = m.keeper.key.Chain(b.root, prompt, m.size)
	if tenant == "" && r == kvstore.AnyTier {
		m.keeper.words.note(m.vocab, b.ids, prompt, m.size)
	}
	b.lookup()
	return b
}

// sequenceBlocks is one sequence's use of the prefix cache: engine.BlockStream. It belongs
// to the caller of open until Submit, and then to the engine's owner goroutine.
type sequenceBlocks struct {
	model     *keptModel
	tenant    string
	prompt    []engine.Token // not to be changed
	root      block.ID
	ids       []block.ID // of the blocks of prompt and response so far
	retention kvstore.Retention
	cost      prefillCost
	spawn     func(func())
	wake      func()

	// The restore; run is nil once it is over.
	run    *kvstore.Run // the cached part of the prompt
	way    *kvWay       // the peers that supply the rest; nil: none
	stream *restoreStream
	cancel context.CancelFunc // of the stream's producer

	// The export.
	writer     *kvstore.Writer
	backlogged bool
	awaited    atomic.Bool
	closed     chan struct{} // closed when nothing more is exported
	closeOnce  sync.Once
}

// lookup finds the cached part of the prompt. It holds no memory until the sequence has a
// slot, so that queued requests cannot starve running ones.
func (b *sequenceBlocks) lookup() {
	b.run = b.model.keeper.store.Lookup(b.ids)
	b.run.ReleaseBlocks()
}

// found says how much of the prompt is kept, and how many bytes of that only on
// disk.
func (b *sequenceBlocks) found() (tokens int, toLoad int64) {
	if b == nil {
		return 0, 0
	}
	return b.run.Span(b.run.Len())
}

// told says who computes the prompt, if another node does, and how its KV comes here,
// in words.
func (b *sequenceBlocks) told() (prefill, reason string) {
	if tokens, toLoad := b.found(); tokens > 0 {
		reason = fmt.Sprintf("of %d prompt tokens the KV of %d is kept", len(b.prompt), tokens)
		if toLoad > 0 {
			reason += fmt.Sprintf(", %s of it on disk", humanize.IBytes(uint64(toLoad)))
		}
	}
	if b.way == nil {
		return "", reason
	}
	if b.way.fetch.Made {
		prefill = b.way.node.peers.name(b.way.fetch.From)
	}
	if reason != "" {
		reason += "; "
	}
	return prefill, reason + b.way.reason
}

// Start implements engine.Blocks. A remote prefill runs while the sequence is queued.
func (b *sequenceBlocks) Start(wake func()) {
	b.wake = wake
	if b.way != nil && b.way.fetch.Made {
		b.way.order(b.spawn)
	}
}

// Restorable implements engine.Blocks.
func (b *sequenceBlocks) Restorable() (rows []engine.Rows, tokens, soon int) {
	if b.stream != nil { // the sequence lost its slot in the middle of a restore
		b.endRestore()
	}
	if b.run == nil {
		b.lookup()
	} else if next := b.run.Len(); next < len(b.ids) && b.model.keeper.store.Holds(b.ids[next]) {
		defer b.run.Close() // more was stored while it was queued
		b.lookup()
	}
	soon, _ = b.found()
	if b.way != nil {
		soon = max(soon, b.way.tokensThen())
	}
	return nil, 0, soon
}

// Next implements engine.BlockStream.
func (b *sequenceBlocks) Next(from, to int) (rows []engine.Rows, more bool) {
	if b.stream == nil {
		b.beginRestore(from/b.model.size, to/b.model.size)
	}
	return b.stream.take()
}

// beginRestore streams blocks [first, end): from this node's store, then from peers.
func (b *sequenceBlocks) beginRestore(first, end int) {
	ctx, cancel := context.WithCancel(context.Background()) // ended by endRestore
	stream, run, way, ids := newRestoreStream(b.model, first, b.cost, b.wake), b.run, b.way, b.ids[:end]
	b.stream, b.cancel = stream, cancel
	b.spawn(func() {
		defer stream.finish()
		b.model.keeper.read(ctx, stream, run, ids[:min(end, run.Len())])
		stream.local = stream.next
		if way != nil && ctx.Err() == nil {
			way.run(ctx, stream, ids)
		}
	})
}

// read streams blocks of a run from the store, and closes the run. The store reports its
// own failures; whatever is missing comes from a peer or is computed.
func (k *keeper) read(ctx context.Context, stream *restoreStream, run *kvstore.Run, ids []block.ID) {
	defer run.Close()
	var took time.Duration
	window := func(ctx context.Context, from, to int) error {
		begin := time.Now()
		defer func() { took += time.Since(begin) }()
		return k.store.Read(ctx, ids[from:to], stream.push)
	}
	err := stream.fill(ctx, len(ids), restoreGrace, window)
	if errors.Is(err, kvstore.ErrNoRoom) { // the run's own end may fill RAM, if the disk did not take it
		run.Close()
		_ = stream.fill(ctx, len(ids), restoreGrace, window)
		return
	}
	_, before := run.Span(stream.first)
	if _, after := run.Span(stream.next); after > before {
		k.disk.read(after-before, took)
	}
}

// Restored implements engine.Blocks.
func (b *sequenceBlocks) Restored(tokens int) (elsewhere int) {
	defer b.endRestore()
	var found kvSpared
	found[fromRAM], found[fromDisk] = b.run.Used(b.stream.first, b.stream.local)
	if came := tokens - b.stream.local*b.model.size; b.way != nil && b.way.fetch.Made {
		elsewhere = came
	} else {
		found[fromPeer] = came
	}
	b.model.keeper.spared(b.model.name, found)
	if b.retention == kvstore.AnyTier { // the check would store the prompt
		b.model.keeper.check.offer(kvSample{model: b.model.name, tenant: b.tenant, prompt: b.prompt})
	}
	return elsewhere
}

// endRestore releases everything that the restore holds, here and on peers.
func (b *sequenceBlocks) endRestore() {
	if b.stream != nil {
		b.cancel()
		b.stream.close()
	}
	if b.way != nil && b.way.prefill != nil {
		b.way.prefill.cancel(nil)
	}
	if b.run != nil {
		b.run.Close()
	}
	b.run, b.way, b.stream = nil, nil, nil
}

// Size implements engine.Blocks.
func (b *sequenceBlocks) Size() int { return b.model.size }

// Room implements engine.Blocks.
func (b *sequenceBlocks) Room(tokens []engine.Token, from, to int) []byte {
	b.endRestore()
	i := from / b.model.size
	parent := b.root
	if i > 0 {
		parent = b.ids[i-1]
	}
	if i == len(b.ids) {
		b.ids = append(b.ids, b.model.keeper.key.Next(parent, tokens[from:to]))
	}
	b.writer, b.backlogged = b.model.keeper.store.Offer(block.Header{ID: b.ids[i], Parent: parent, Fingerprint: b.model.fingerprint, Start: from, Count: to - from,
		Tokens: tokens[from:to], PayloadBytes: (to - from) * b.model.shape.Bytes()}, b.retention)
	if b.writer == nil {
		return nil
	}
	return b.writer.Bytes()
}

// Kept implements engine.Blocks.
func (b *sequenceBlocks) Kept(ok bool) {
	if ok {
		b.writer.Commit()
	} else {
		b.writer.Abort()
	}
}

// Backlogged implements engine.BlockStream.
func (b *sequenceBlocks) Backlogged() bool { return b.backlogged }

// Awaited implements engine.BlockStream.
func (b *sequenceBlocks) Awaited() bool { return b.awaited.Load() }

// Close implements engine.Blocks.
func (b *sequenceBlocks) Close() {
	b.closeOnce.Do(func() {
		b.endRestore()
		close(b.closed)
	})
}
