package kvstore

import (
	"context"
	"errors"
	"slices"

	"tandem/kvstore/prefix"
)

// queue is the blocks that wait to be written to disk, the oldest first. It holds no
// reference to their memory: a block that is evicted from RAM leaves the queue.
//
// Invariant: blocks and bytes are those of the items that are queued; the others
// left the queue and are passed over.
type queue struct {
	items  []*held
	blocks int
	bytes  int64

	// late is the blocks that found the queue full, the oldest first. They come after all
	// that is queued, and before what comes now: a chain with a hole on disk ends there.
	late      []*held
	lateBytes int64 // of those still in RAM
}

func (q *queue) push(h *held) {
	if len(q.items) > 2*q.blocks+batchBlocksMax {
		q.items = slices.DeleteFunc(q.items, func(h *held) bool { return !h.queued })
	}
	h.queued = true
	q.items = append(q.items, h)
	q.blocks++
	q.bytes += int64(h.buf.Len())
}

func (q *queue) remove(h *held) {
	h.queued = false
	q.blocks--
	q.bytes -= int64(h.buf.Len())
}

func (q *queue) removeLate(h *held) {
	if h.late {
		h.late = false
		q.lateBytes -= int64(h.buf.Len())
	}
}

// first is the oldest block, nil if there is none. It stays in the queue.
func (q *queue) first() *held {
	for len(q.items) > 0 {
		if h := q.items[0]; h.queued {
			return h
		}
		q.items[0] = nil
		q.items = q.items[1:]
	}
	q.items = nil
	return nil
}

// enqueueLocked has a block of RAM written to disk if it has been used often enough, or
// is kept by a pin, and is not there. If the queue is full, as it never is for pinned ones,
// it is written when the queue is empty, if RAM still has it then. While the disk fails it
// stays in RAM only, until its next use.
func (s *Store) enqueueLocked(h *held) {
	if s.disk == nil || h.queued || h.writing || h.retention == RAMOnly {
		return
	}
	info, ok := s.mu.tree.Get(h.header.ID)
	if !ok || info.Tiers.Has(prefix.Disk) || info.Uses < s.opts.Admission && !info.Kept {
		return
	}
	if !s.fitsDisk(h.buf.Len()) {
		s.mu.stats.Disk.Refusals++
		return
	}
	q := &s.mu.queue
	if s.now() < s.mu.retryAt {
		s.mu.stats.Queue.Drops++
		return
	}
	wake(s.toDisk)
	full := q.blocks > 0 && q.bytes+int64(h.buf.Len()) > int64(s.opts.Queue)
	if !info.Kept && (full || len(q.late) > 0) {
		s.mu.stats.Queue.Drops++
		s.postponeLocked(h)
		return
	}
	q.push(h)
}

// postponeLocked has a block written when the queue is empty.
func (s *Store) postponeLocked(h *held) {
	if h.late {
		return
	}
	q := &s.mu.queue
	if len(q.late) > 2*len(s.mu.ram)+batchBlocksMax {
		q.late = slices.DeleteFunc(q.late, func(h *held) bool { return s.mu.ram[h.header.ID] != h })
	}
	h.late = true
	q.lateBytes += int64(h.buf.Len())
	q.late = append(q.late, h)
}

// nextLocked is the block to be written next, which stays in the queue; nil if there is
// none.
func (s *Store) nextLocked() *held {
	q := &s.mu.queue
	for q.first() == nil && len(q.late) > 0 && s.now() >= s.mu.retryAt {
		h := q.late[0]
		q.late[0] = nil
		q.late = q.late[1:]
		q.removeLate(h)
		if info, _ := s.mu.tree.Get(h.header.ID); s.mu.ram[h.header.ID] == h && !h.writing && !info.Tiers.Has(prefix.Disk) {
			q.push(h)
		}
	}
	return q.first()
}

// fitsDisk tells whether the disk tier takes payloads of that length.
func (s *Store) fitsDisk(bytes int) bool { return s.largest == 0 || int64(bytes) <= s.largest }

// diskKeepsUp reports whether little waits for the disk. Otherwise the page cache must take the
// burst, before producers have to wait or give blocks up.
func (s *Store) diskKeepsUp() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.mu.closed && s.mu.queue.bytes+s.mu.queue.lateBytes <= directBacklog(s.ramBytes())
}

func directBacklog(ramBytes int64) int64 { return min(ramBytes/4, directBacklogMax) }

// writeBehind writes what is queued, batch by batch.
func (s *Store) writeBehind() {
	var written int64
	for {
		select {
		case <-s.toDisk:
		case <-s.ctx.Done():
			return
		}
		for s.ctx.Err() == nil {
			batch := s.takeBatch()
			if len(batch) == 0 {
				break
			}
			written += s.write(batch)
			if budget := s.disk.Stats().Budget; written > budget/pinsEvery {
				for _, id := range s.pinned() {
					s.keepPinned(id)
				}
				// Those do not count, or pins that the disk cannot hold are written for ever.
				s.mu.Lock()
				written = -s.mu.queue.bytes
				s.mu.Unlock()
			}
		}
	}
}

// takeBatch takes blocks from the queue. They cannot be evicted, and their memory
// stays, until write is done with them.
func (s *Store) takeBatch() []*held {
	s.mu.Lock()
	defer s.mu.Unlock()
	var batch []*held
	bytes := 0
	for h := s.nextLocked(); h != nil && len(batch) < batchBlocksMax; h = s.nextLocked() {
		if bytes += h.buf.Len(); bytes > batchBytesMax && len(batch) > 0 {
			break
		}
		s.mu.queue.remove(h)
		h.writing = true
		h.buf.Retain()
		s.mu.tree.Lease(h.header.ID)
		batch = append(batch, h)
	}
	s.mu.inFlight, s.mu.batchStart = len(batch), s.opts.Now()
	if len(batch) == 0 {
		s.mu.progress.Broadcast() // what was queued may have been evicted meanwhile
	}
	return batch
}

// write writes a batch and tells how many bytes of payload it had; 0 if it failed.
func (s *Store) write(batch []*held) int64 {
	records := make([]Record, len(batch))
	var bytes int64
	for i, h := range batch {
		records[i] = Record{Header: h.header, Payload: h.buf.Bytes()}
		bytes += int64(h.buf.Len())
	}
	err := s.disk.Put(s.ctx, records)
	s.tell(s.wrote(batch, bytes, err))
	if err != nil {
		return 0
	}
	return bytes
}

// tell reports that writing began to fail, or works again.
func (s *Store) tell(event Event) {
	switch e := event.(type) {
	case nil:
		return
	case DiskFailed:
		s.opts.Log.Warn("KV blocks cannot be written to disk and stay in RAM only", "full", e.Full, "error", e.Error)
	case DiskResumed:
		s.opts.Log.Info("KV blocks are written to disk again")
	}
	s.opts.Events(event)
}

// wrote records the outcome of a batch and returns the event to tell, or nil.
func (s *Store) wrote(batch []*held, bytes int64, err error) Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.mu.progress.Broadcast()
	s.mu.inFlight = 0
	for _, h := range batch {
		h.writing = false
		if err == nil {
			// A conflict means that the block lost its place meanwhile; it is found at
			// the next start, or never.
			_ = s.addLocked(prefix.Disk, h.header)
			s.markCleanLocked(h)
		}
		s.mu.tree.Release(h.header.ID)
		h.buf.Release() // with the lease: who evicts it now gets its memory
	}
	failing := s.mu.stats.DiskFailing
	if err == nil {
		s.mu.stats.Disk.BlocksIn += int64(len(batch))
		s.mu.stats.Disk.BytesIn += bytes
		s.mu.stats.DiskFailing, s.mu.stats.DiskFull = false, false
		if failing {
			return DiskResumed{}
		}
		return nil
	}
	return s.failedLocked(len(batch), err)
}

// failedLocked gives up what is queued and stops writing for a while.
func (s *Store) failedLocked(blocks int, err error) Event {
	full := errors.Is(err, ErrFull)
	again := failRetry
	if full {
		again = fullRetry
		s.mu.stats.Disk.Refusals += int64(blocks)
	}
	s.mu.retryAt = s.now() + prefix.Tick(again.Milliseconds())
	s.mu.stats.Queue.Errors++
	s.mu.stats.Queue.Drops += int64(blocks + s.mu.queue.blocks)
	for h := s.mu.queue.first(); h != nil; h = s.mu.queue.first() {
		s.mu.queue.remove(h)
	}
	if s.ctx.Err() != nil {
		return nil // Close ran out of time
	}
	known := s.mu.stats.DiskFailing && s.mu.stats.DiskFull == full
	s.mu.stats.DiskFailing, s.mu.stats.DiskFull = true, full
	if known {
		return nil
	}
	return DiskFailed{Full: full, Error: err.Error()}
}

// Flush waits until all that was committed is visible and the write-behind queue is
// empty, whether its blocks were written or dropped, or until ctx ends.
func (s *Store) Flush(ctx context.Context) error {
	return s.wait(ctx, func() bool {
		q := &s.mu.queue
		late := len(q.late) > 0 && !s.mu.stats.DiskFailing
		return s.mu.unsealed == 0 && q.blocks == 0 && s.mu.inFlight == 0 && !late
	})
}

// wait waits until done, which is called under the lock, or ctx ends.
func (s *Store) wait(ctx context.Context, done func() bool) error {
	stop := context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.progress.Broadcast()
	})
	defer stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !done() {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		s.mu.progress.Wait()
	}
	return nil
}
