package kvcache

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tandem/internal/trial"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
)

const (
	// trustedMax bounds the blocks that have a standing. A forgotten one costs another check.
	trustedMax = 1 << 16
	// discardTime bounds the wait for a slow disk while blocks are deleted.
	discardTime = 20 * time.Second
)

// standing is what this process knows about the values of a block.
type standing uint8

const (
	_ standing = iota // nothing is known
	// foreign rows were computed by another process, and are or were in a slot. Exporting them from
	// there does not make them this node's own.
	foreign
	// doubted blocks were trusted until a peer's alarm. They stay in use, and are checked again.
	doubted
	// trusted blocks were computed or checked by this process.
	trusted
)

// trust knows which blocks need a spot check.
type trust struct {
	mu       sync.Mutex
	blocks   map[block.ID]standing
	alarms   map[block.ID]time.Time // when a check on any node failed from that block on
	epoch    int                    // rises at the start and the end of each Drop
	dropping int
}

// set gives blocks a standing, whatever theirs was.
func (t *trust) set(s standing, ids ...block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.makeRoomLocked()
	for _, id := range ids {
		t.blocks[id] = s
	}
}

// setUnknown gives a standing to those of the blocks that have none.
func (t *trust) setUnknown(s standing, ids ...block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.makeRoomLocked()
	for _, id := range ids {
		t.blocks[id] = cmp.Or(t.blocks[id], s)
	}
}

func (t *trust) makeRoomLocked() {
	if t.blocks == nil || len(t.blocks) >= trustedMax {
		t.blocks = map[block.ID]standing{}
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
		if t.blocks[id] != trusted {
			return i
		}
	}
	return len(ids)
}

// has reports whether any of the blocks has a standing.
func (t *trust) has(s standing, ids []block.ID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(ids, func(id block.ID) bool { return t.blocks[id] == s })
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

// blocksAt names one block of a prompt in each format that the model reads.
func (m *Model) blocksAt(tenant string, prompt []engine.Token, index int) (ids []block.ID) {
	end := (index + 1) * m.BlockTokens
	for _, f := range []block.Fingerprint{m.Fingerprint, m.Legacy} {
		if f != (block.Fingerprint{}) && end <= len(prompt) {
			ids = append(ids, m.cache.Key.Chain(m.cache.Key.Root(f, tenant), prompt[:end], m.BlockTokens)[index])
		}
	}
	return ids
}

// openForCheck opens a prompt's blocks, including those that an alarm withholds from requests.
// It returns nil for a model without a prefix cache.
func (m *Model) openForCheck(tenant string, prompt []engine.Token) *Sequence {
	if m == nil || m.Disabled != "" {
		return nil
	}
	return m.openSequence(&Sequence{Tenant: tenant, Prompt: prompt, Retention: kvstore.RAMOnly, spawn: m.cache.env.Go, forCheck: true})
}

// Peek implements Source.
func (m *Model) Peek(tenant string, prompt []engine.Token) (blocks engine.CheckpointStream, cached, checked int) {
	b := m.openForCheck(tenant, prompt)
	cached, _ = b.Cached()
	return b, cached, b.Checked(cached)
}

// Confirm implements Source.
func (m *Model) Confirm(tenant string, prompt []engine.Token) {
	b := m.openForCheck(tenant, prompt)
	defer b.Close()
	b.Confirm()
}

// Confirm trusts the cached part of the prompt.
func (b *Sequence) Confirm() {
	cached, _ := b.Cached()
	b.Model.cache.trust.set(trusted, slices.Concat(b.IDs[:cached/b.Model.BlockTokens], b.suffix)...)
}

// Reject drops the prompt's blocks from a pipeline stage, whose slots the head clears.
func (b *Sequence) Reject() { b.Model.cache.Drop(b.Model.blocksAt(b.Tenant, b.Prompt, 0), func() {}) }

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

// Helped records that another node has computed some layers of positions [from, to), so that they
// need a check. Call it on the engine's goroutine, before they are exported.
func (b *Sequence) Helped(from, to int) {
	size := b.Model.BlockTokens
	end := min(to/size, len(b.IDs)) // a faulty helper may send more than the prompt
	b.helpedTo = to
	b.Model.cache.trust.set(foreign, b.IDs[min(from/size, end):end]...)
}

// OfferHelped asks for a check of what Helped has recorded. Later requests may find those rows in
// the slot, so no restore would ask for it.
func (b *Sequence) OfferHelped() {
	if b.helpedTo > 0 && b.Tenant != trial.Tenant {
		s := b.sample().upTo(b.helpedTo)
		s.Helped = true
		b.Model.cache.Sampler.enqueue(s)
	}
}

// OfferUnchecked asks for a check if the prompt has blocks that the request may not restore: those
// with an alarm, and foreign ones that are still in a slot.
func (b *Sequence) OfferUnchecked() {
	trust, s := &b.Model.cache.trust, b.sample()
	s.Urgent = trust.has(doubted, b.IDs) || trust.usable(b.IDs) < len(b.IDs)
	if b.Tenant != trial.Tenant && (s.Urgent || trust.has(foreign, b.IDs)) {
		b.Model.cache.Sampler.enqueue(s)
	}
}

// commit stores a block from the sequence's slot; own says that no helper had a part in it.
func (b *Sequence) commit(w *kvstore.Writer, id block.ID, own bool) {
	if !b.mayStore() {
		w.Abort()
		return
	}
	if own {
		b.Model.cache.trust.setUnknown(trusted, id)
	}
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
		s := b.sample()
		s.Urgent = true
		k.Sampler.Offer(s, len(b.Prompt), true)
	})
}

func (b *Sequence) sample() Sample {
	return Sample{Source: b.Model, Tenant: b.Tenant, Prompt: b.Prompt}
}
