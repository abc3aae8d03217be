package kvstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tandem/kvstore/block"
	"tandem/kvstore/prefix"
)

var (
	// ErrNoRoom says that no memory of the RAM tier can be freed now.
	ErrNoRoom = errors.New("the memory for KV blocks is full")
	// ErrOrphan says that nothing held leads to a block, so that nobody could find it.
	ErrOrphan = errors.New("the parent block is not cached")
	// ErrUnknownShape says that it is not known what blocks of that fingerprint look like.
	ErrUnknownShape = errors.New("no model with that fingerprint was loaded here")
)

// settleTime is how long a block that was made may take until it is held.
const settleTime = 250 * time.Millisecond

// Await gives a block, from RAM or through it from disk, as soon as it is held, or
// the cause of ctx's end. The caller releases it. ErrNotFound: it was not held by the
// time until, or soon after made was closed, when nobody makes it any more (nil: never);
// reading what is held may go on beyond that. ErrClosed: the store was closed.
func (s *Store) Await(ctx context.Context, until time.Time, made <-chan struct{}, id block.ID) (*Ref, error) {
	late := time.NewTimer(time.Until(until))
	defer late.Stop()
	for {
		changed := s.Changed()
		ref, err := s.fetchWithRoom(ctx, id)
		if ref != nil || err != nil && !errors.Is(err, ErrNoRoom) {
			return ref, err
		}
		select {
		case <-changed:
		case <-made:
			made = nil
			late.Reset(min(time.Until(until), settleTime))
		case <-late.C:
			return nil, ErrNotFound
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-s.ctx.Done():
			return nil, ErrClosed
		}
	}
}

// Holds tells whether some tier holds a block.
func (s *Store) Holds(id block.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.mu.closed && s.heldLocked(id)
}

// Incoming is memory of the RAM tier for a block that comes from elsewhere. Nobody
// sees it before Insert. It belongs to one goroutine, which ends it with Insert or
// Drop.
type Incoming struct {
	store    *Store
	header   block.Header
	buf      *Buf // nil when it was ended
	verified bool
}

// Incoming begins to take in a block; other blocks may be evicted for it. h is as its
// maker wrote it. Errors: ErrUnknownShape, ErrNoRoom, ErrClosed, block.ErrDamaged if
// the length is none that blocks of that shape have, block.ErrInvalid.
func (s *Store) Incoming(h block.Header) (*Incoming, error) {
	in, err := s.incoming(h, true)
	return in, s.countRefusal(err)
}

// incoming implements Incoming; force lets it evict blocks that the disk is about to take.
func (s *Store) incoming(h block.Header, force bool) (*Incoming, error) {
	if err := h.Validate(); err != nil {
		return nil, err
	}
	shape, known := s.opts.Shapes(h.Fingerprint)
	if !known {
		return nil, ErrUnknownShape
	}
	if h.PayloadBytes != h.Count*shape.Bytes() {
		return nil, fmt.Errorf("%w: %d bytes of payload for %d tokens of %d bytes", block.ErrDamaged, h.PayloadBytes, h.Count, shape.Bytes())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil, ErrClosed
	}
	buf, _ := s.reclaimLocked(h.PayloadBytes, force || !s.drainingLocked())
	if buf == nil {
		return nil, ErrNoRoom
	}
	return &Incoming{store: s, header: h, buf: buf}, nil
}

// Bytes is the memory for the payload, valid until Insert or Drop.
func (in *Incoming) Bytes() []byte { return in.buf.Bytes() }

// Verify compares what Bytes holds with the header: its digest, its id, and that all
// numbers are finite. Blocks of one chain may be verified at the same time.
func (in *Incoming) Verify() error {
	h := in.header
	info := prefix.Info{Block: prefix.Block{ID: h.ID, Parent: h.Parent, Start: h.Start, Count: h.Count, Bytes: int64(h.PayloadBytes)}}
	if err := in.store.verify(h, info, in.buf.Bytes()); err != nil {
		in.store.mu.Lock()
		in.store.mu.stats.RAM.Corrupt++
		in.store.mu.Unlock()
		return err
	}
	in.verified = true
	return nil
}

// Insert makes a verified block visible and gives a reference to it, which the caller
// releases; if the block came in another way meanwhile, to that one. Until then the
// block is not evicted, else blocks of one chain would make room for each other.
// Parents come before their children: ErrOrphan. Incoming is ended, whatever comes of it.
func (in *Incoming) Insert() (*Ref, error) {
	s, buf := in.store, in.end()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.insertReceivedLocked(in.header, buf, AnyTier)
}

// end hands over the memory of a verified block.
func (in *Incoming) end() *Buf {
	if !in.verified {
		panic("kvstore: a block that was not verified would become visible")
	}
	buf := in.buf
	in.buf = nil
	return buf
}

func (s *Store) insertReceivedLocked(h block.Header, buf *Buf, r Retention) (*Ref, error) {
	held := s.mu.ram[h.ID]
	switch {
	case s.mu.closed:
		buf.Release()
		return nil, ErrClosed
	case held != nil:
		buf.Release()
		return s.leasedRefLocked(held), nil
	case h.Start > 0 && !s.heldLocked(h.Parent):
		s.mu.stats.Orphans++
		buf.Release()
		return nil, ErrOrphan
	case !s.insertLocked(h, buf):
		return nil, fmt.Errorf("%w: it contradicts what is known of block %v", block.ErrDamaged, h.ID)
	}
	s.mu.tree.Touch([]block.ID{h.ID}, s.now())
	held = s.mu.ram[h.ID]
	held.retention = r
	s.enqueueLocked(held)
	return s.leasedRefLocked(held), nil
}

// leasedRefLocked gives a reference to a block of RAM, which is not evicted before its
// Release.
func (s *Store) leasedRefLocked(h *held) *Ref {
	s.mu.tree.Lease(h.header.ID) // it is held
	ref := h.ref()
	ref.lessor = s
	return ref
}

// Lose leaves the memory unused for as long as the process lives, because something
// may still write there. After Insert or Drop it does nothing.
func (in *Incoming) Lose() { in.buf = nil }

// Drop gives the memory back. After Insert, or a second time, it does nothing.
func (in *Incoming) Drop() {
	if in.buf != nil {
		in.buf.Release()
		in.buf = nil
	}
}
