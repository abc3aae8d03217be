package kvstore

import (
	"context"
	"errors"
	"slices"

	"tandem/kvstore/block"
)

// Retention says which tiers may hold a block.
type Retention uint8

const (
	// AnyTier blocks are written to disk once admission allows it.
	AnyTier Retention = iota
	// RAMOnly blocks are never written to disk or exported, unless the same block is
	// offered again with AnyTier.
	RAMOnly
)

// Capacity is the payload, in bytes, of the longest chain that the store could take now.
func (s *Store) Capacity(r Retention) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r == RAMOnly || s.mu.stats.DiskFailing || s.opts.Admission > 1 {
		return s.ramBytes()
	}
	return max(s.chainMax, s.ramBytes())
}

// fitsChain reports whether the chain up to h fits the store. The end of a longer one
// would push its own beginning off the disk. The producer of a checkpoint checks that itself.
func (s *Store) fitsChain(h block.Header) bool {
	return h.IsPart() || int64(h.Start+h.Count)*int64(h.PayloadBytes/h.Count) <= max(s.chainMax, s.ramBytes())
}

// Offer is Reserve for a producer that can come back later. It evicts no block that a
// working disk is about to take, and reports retry instead. A nil Writer without retry
// means that some tier holds the block already, or that it cannot be stored.
func (s *Store) Offer(h block.Header, r Retention) (w *Writer, retry bool) {
	if h.Validate() != nil {
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || s.reofferLocked(h.ID, r) {
		return nil, false
	}
	w = s.reserveLocked(h, r, func(n int) (buf *Buf) {
		switch {
		case !s.fitsChain(h):
		case s.backloggedLocked(n):
			retry = true
		default:
			draining := s.drainingLocked()
			buf, retry = s.reclaimLocked(n, !draining)
			// Clean blocks that remain are being read, and readers hold them briefly.
			retry = retry || buf == nil && (draining || s.mu.clean.Len() > 0)
		}
		if buf == nil && !retry {
			s.mu.stats.RAM.Refusals++
		}
		return buf
	})
	return w, retry
}

// reofferLocked reports whether a block is held or being written, and widens its
// retention to r.
func (s *Store) reofferLocked(id block.ID, r Retention) bool {
	if w := s.mu.writing[id]; w != nil {
		w.retention = min(w.retention, r)
		return true
	}
	if h := s.mu.ram[id]; h != nil && r < h.retention {
		h.retention = r
		s.enqueueLocked(h)
	}
	return s.heldLocked(id)
}

// Receive is Incoming for a chain of any length: it waits briefly for memory, and evicts
// no block that a working disk is about to take. End the result with Deliver or Drop.
func (s *Store) Receive(ctx context.Context, h block.Header) (in *Incoming, err error) {
	err = s.awaitRoom(ctx, func() (err error) {
		in, err = s.incoming(h, false)
		return err
	})
	return in, err
}

// Deliver is Insert for a consumer that needs the block whether or not it can be stored.
// If it cannot be now, the reference is the only one, so a slow disk delays no transfer.
func (in *Incoming) Deliver(r Retention) (*Ref, error) {
	s, h := in.store, in.header
	buf := in.end()
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.Start > 0 && !s.heldLocked(h.Parent) || !s.fitsChain(h) || s.backloggedLocked(h.PayloadBytes) {
		return &Ref{Header: h, buf: buf}, nil
	}
	return s.insertReceivedLocked(h, buf, r)
}

// Read passes blocks to yield in order, reading up to readsMax from disk at once. yield
// owns each reference, so the caller bounds memory by the number of ids. It stops at the
// first block that is unavailable: ErrNotFound, ErrNoRoom, ErrClosed or the cause of ctx.
func (s *Store) Read(ctx context.Context, ids []block.ID, yield func(*Ref)) error {
	for group := range slices.Chunk(ids, readsMax) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		for _, id := range group { // starts the disk reads
			if ref, _, _ := s.fetchOrJoin(id); ref != nil {
				ref.Release()
			}
		}
		for _, id := range group {
			ref, err := s.fetchWithRoom(ctx, id)
			if err != nil {
				return err
			}
			if ref == nil {
				return ErrNotFound
			}
			yield(ref)
		}
	}
	return nil
}

// fetchWithRoom is fetch that waits briefly for memory.
func (s *Store) fetchWithRoom(ctx context.Context, id block.ID) (ref *Ref, err error) {
	err = s.awaitRoom(ctx, func() (err error) {
		ref, err = s.fetch(ctx, id)
		return err
	})
	return ref, err
}

// errRAMOnly keeps a block out of an export.
var errRAMOnly = errors.New("the block must stay in RAM")
