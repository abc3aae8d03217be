package kvcache

import (
	"context"
	"slices"
	"sync"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
)

const (
	// trustedMax bounds the trusted blocks. A forgotten one costs another check.
	trustedMax = 1 << 16
	// discardTime bounds the wait for a slow disk while blocks are deleted.
	discardTime = 20 * time.Second
)

// trust knows the blocks that need no spot check: this process has computed or checked them.
type trust struct {
	mu       sync.Mutex
	blocks   map[block.ID]struct{}
	epoch    int // rises at the start and the end of each Drop
	dropping int
}

func (t *trust) add(ids ...block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.blocks == nil || len(t.blocks) >= trustedMax {
		t.blocks = map[block.ID]struct{}{}
	}
	for _, id := range ids {
		t.blocks[id] = struct{}{}
	}
}

func (t *trust) remove(ids ...block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range ids {
		delete(t.blocks, id)
	}
}

// leading counts the trusted blocks at the start of a chain.
func (t *trust) leading(ids []block.ID) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, id := range ids {
		if _, ok := t.blocks[id]; !ok {
			return i
		}
	}
	return len(ids)
}

// now returns the current epoch, and whether no Drop is running.
func (t *trust) now() (epoch int, settled bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.epoch, t.dropping == 0
}

func (t *trust) countDrop(delta int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.epoch++
	t.dropping += delta
}

// Distrust has every block checked at its next restore. k may be nil.
func (k *Cache) Distrust() {
	if k == nil {
		return
	}
	k.trust.mu.Lock()
	defer k.trust.mu.Unlock()
	k.trust.blocks = nil
}

// Drop deletes wrong blocks with all that follow them, calls clearSlots, and returns their number.
// Other KV may derive from theirs, so open sequences store no more, and no block stays trusted.
func (k *Cache) Drop(ids []block.ID, clearSlots func()) (blocks int) {
	k.trust.countDrop(1)
	defer k.trust.countDrop(-1)
	blocks = k.discard(ids)
	clearSlots()
	k.Distrust()
	return blocks
}

func (k *Cache) discard(ids []block.ID) (blocks int) {
	ctx, cancel := context.WithTimeout(context.Background(), discardTime)
	defer cancel()
	for _, id := range ids {
		n, err := k.Store.Discard(ctx, id)
		if err != nil {
			k.env.Log.Warn("some wrong KV blocks may remain; they are checked again at their next use", "error", err)
		}
		blocks += n
	}
	return blocks
}

// FirstBlocks names the first block of a prompt in each format that the model reads.
func (m *Model) FirstBlocks(tenant string, prompt []engine.Token) (ids []block.ID) {
	for _, f := range []block.Fingerprint{m.Fingerprint, m.Legacy} {
		if f != (block.Fingerprint{}) {
			ids = append(ids, m.cache.Key.Next(m.cache.Key.Root(f, tenant), prompt[:min(len(prompt), m.BlockTokens)]))
		}
	}
	return ids
}

// Peek implements Source.
func (m *Model) Peek(tenant string, prompt []engine.Token) (blocks engine.CheckpointStream, cached, checked int) {
	b := m.OpenSequence(tenant, prompt, kvstore.RAMOnly, m.cache.env.Go)
	cached, _ = b.Cached()
	return b, cached, b.Checked(cached)
}

// Confirm implements Source.
func (m *Model) Confirm(tenant string, prompt []engine.Token) {
	b := m.OpenSequence(tenant, prompt, kvstore.RAMOnly, m.cache.env.Go)
	defer b.Close()
	b.Confirm()
}

// Confirm trusts the cached part of the prompt.
func (b *Sequence) Confirm() {
	cached, _ := b.Cached()
	b.Model.cache.trust.add(slices.Concat(b.IDs[:cached/b.Model.BlockTokens], b.suffix)...)
}

// Reject drops the prompt's blocks from a pipeline stage, whose slots the head clears.
func (b *Sequence) Reject() { b.Model.cache.Drop(b.Model.FirstBlocks(b.Tenant, b.Prompt), func() {}) }

// Checked is how many of the first cached tokens need no spot check.
func (b *Sequence) Checked(cached int) int {
	trust, size := &b.Model.cache.trust, b.Model.BlockTokens
	if n := trust.leading(b.IDs[:cached/size]); n < cached/size {
		return n * size
	}
	if b.Model.StateBytes > 0 && cached > 0 && (cached != b.resumeAt || trust.leading(b.suffix) < len(b.suffix)) {
		return cached - 1
	}
	return cached
}

// mayStore is false once the KV of the sequence is in doubt.
func (b *Sequence) mayStore() bool {
	epoch, settled := b.Model.cache.trust.now()
	return settled && epoch == b.epoch && !b.discarded
}

// commit stores a block that the sequence has computed.
func (b *Sequence) commit(w *kvstore.Writer, id block.ID) {
	if !b.mayStore() {
		w.Abort()
		return
	}
	b.Model.cache.trust.add(id)
	b.written = append(b.written, id)
	w.Commit()
}

// Discard deletes what the sequence has stored, after a result that was not finite. Other
// conversations share the blocks before those, so a spot check decides on them.
func (b *Sequence) Discard() {
	k, written := b.Model.cache, b.written
	b.discarded = true
	b.written = nil
	k.trust.remove(slices.Concat(b.IDs, written)...)
	if i := slices.IndexFunc(written, func(id block.ID) bool { return slices.Contains(b.IDs, id) }); i >= 0 {
		written = written[:i+1] // all later ones follow this one
	}
	b.spawn(func() {
		k.discard(written)
		k.Sampler.Offer(b.sample(), len(b.Prompt), true)
	})
}

func (b *Sequence) sample() Sample {
	return Sample{Source: b.Model, Tenant: b.Tenant, Prompt: b.Prompt}
}
