package kvstore

import (
	"context"
	"errors"
	"time"

	"tandem/kvstore/prefix"
)

// allocateLocked returns memory of the RAM tier, for which it evicts up to evictStep
// blocks, including those that wait for the disk. nil: none is available now.
func (s *Store) allocateLocked(n int) *Buf {
	buf, _ := s.reclaimLocked(n, true)
	return buf
}

// reclaimLocked is allocateLocked with a choice: only with force does it evict blocks
// that wait for the disk. retry reports that it stopped at evictStep.
func (s *Store) reclaimLocked(n int, force bool) (buf *Buf, retry bool) {
	if n <= 0 || int64(n) > s.ramBytes() {
		return nil, false
	}
	for evicted := 0; ; evicted++ {
		if buf := s.arena.Alloc(n); buf != nil {
			return buf, false
		}
		if evicted == evictStep {
			return nil, true
		}
		if !s.evictOneLocked(force) {
			return nil, false
		}
	}
}

// evictOneLocked reports whether a block could leave RAM.
func (s *Store) evictOneLocked(force bool) bool {
	h := s.victimLocked(force)
	if h == nil {
		return false
	}
	s.removeLocked(h.header.ID)
	s.mu.stats.RAM.Evictions++
	if !s.heldLocked(h.header.ID) {
		s.mu.stats.RAM.EvictedLost++
	}
	return true
}

// ramBytes is the present size of the RAM tier.
func (s *Store) ramBytes() int64 { return s.arena.budget.Load() }

// Resize sets the size of the RAM tier, within Options.RAMBytes and RAMBytesMax, and evicts what
// exceeds it. Blocks that are in use leave with later allocations.
func (s *Store) Resize(bytes int64) {
	s.arena.budget.Store(min(max(bytes, s.opts.RAMBytes), s.opts.RAMBytesMax))
	for evicted := true; evicted; {
		s.mu.Lock()
		evicted = !s.mu.closed && s.arena.Stats().UsedBytes > s.ramBytes() && s.evictOneLocked(true)
		s.mu.Unlock()
	}
}

// victimLocked picks the block that leaves RAM next: the least valuable end of a chain,
// or else any unreferenced block that is on disk. The latter leaves no gap even inside a
// leased chain, which is what lets a prefix be longer than the RAM tier.
func (s *Store) victimLocked(force bool) *held {
	var leaf *held
	if id, ok := s.mu.tree.NextVictim(prefix.RAM); ok {
		if leaf = s.mu.ram[id]; !leaf.queued && !leaf.late {
			return leaf
		}
	}
	for range s.mu.clean.Len() {
		h := s.mu.clean.Front().Value.(*held)
		switch info, _ := s.mu.tree.Get(h.header.ID); {
		case !info.Tiers.Has(prefix.Disk): // the disk lost it
			s.unmarkCleanLocked(h)
		case h.buf.refs.Load() > 1: // evicting it would free nothing
			s.mu.clean.MoveToBack(h.clean)
		default:
			return h
		}
	}
	if force {
		return leaf
	}
	return nil
}

// markCleanLocked records that a block in RAM has a copy on disk.
func (s *Store) markCleanLocked(h *held) {
	if h.clean == nil && s.mu.ram[h.header.ID] == h {
		h.clean = s.mu.clean.PushBack(h)
	}
}

func (s *Store) unmarkCleanLocked(h *held) {
	if h.clean != nil {
		s.mu.clean.Remove(h.clean)
		h.clean = nil
	}
}

// drainingLocked reports whether blocks are about to be written to a working disk, so
// that their memory can be reused soon.
func (s *Store) drainingLocked() bool {
	if s.disk == nil || s.mu.stats.DiskFailing {
		return false
	}
	if s.mu.inFlight > 0 {
		return s.opts.Now().Sub(s.mu.batchStart) < diskStall
	}
	return s.mu.unsealed > 0 || s.mu.queue.blocks > 0 || len(s.mu.queue.late) > 0
}

// backloggedLocked reports whether another block of n bytes would take the last quarter
// of RAM from readers, although the disk is catching up.
func (s *Store) backloggedLocked(n int) bool {
	unwritten := s.mu.queue.bytes + s.mu.queue.lateBytes + int64(n)*int64(s.mu.unsealed+s.mu.inFlight+1)
	return unwritten > s.ramBytes()/4*3 && s.drainingLocked()
}

// awaitRoom repeats try for up to roomWait while it fails with ErrNoRoom. It polls because
// buffers are released without the store's lock.
func (s *Store) awaitRoom(ctx context.Context, try func() error) error {
	for deadline := time.Now().Add(roomWait); ; {
		if err := try(); !errors.Is(err, ErrNoRoom) || time.Now().After(deadline) {
			return s.countRefusal(err)
		}
		select {
		case <-time.After(roomPoll):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// countRefusal counts err if it is ErrNoRoom, and returns it.
func (s *Store) countRefusal(err error) error {
	if errors.Is(err, ErrNoRoom) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.stats.RAM.Refusals++
	}
	return err
}
