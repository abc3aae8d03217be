package kvstore

import (
	"context"
	"slices"

	"tandem/kvstore/block"
	"tandem/kvstore/prefix"
)

// Discard is Evict for blocks whose values are wrong. It also deletes those that are pinned, in use
// or just committed, and returns their number. Pins stay, and apply to the recomputed blocks.
func (s *Store) Discard(ctx context.Context, id block.ID) (blocks int, err error) {
	for range 2 { // the second round finds what was being written during the first
		if err := s.awaitWrites(ctx, blocks > 0); err != nil {
			return blocks, err
		}
		infos, err := s.scan(ctx)
		if err != nil {
			return blocks, err
		}
		for _, n := range below(infos, id) {
			if s.remove(n.ID) {
				blocks++
			}
		}
	}
	return blocks, nil
}

// awaitWrites waits for the blocks that are committed now, and with toDisk for the disk's current batch.
func (s *Store) awaitWrites(ctx context.Context, toDisk bool) error {
	var committed []*Writer
	s.mu.Lock()
	for _, w := range s.mu.writing {
		if w.ended {
			committed = append(committed, w)
		}
	}
	written := s.mu.stats.Disk.BlocksIn
	s.mu.Unlock()
	return s.wait(ctx, func() bool {
		sealing := slices.ContainsFunc(committed, func(w *Writer) bool { return s.mu.writing[w.header.ID] == w })
		writing := toDisk && s.mu.inFlight > 0 && s.mu.stats.Disk.BlocksIn == written
		return s.mu.closed || !sealing && !writing
	})
}

// remove deletes a block from all tiers, and reports whether any held it.
func (s *Store) remove(id block.ID) bool {
	s.mu.Lock()
	if s.mu.closed || !s.heldLocked(id) {
		s.mu.Unlock()
		return false
	}
	s.removeLocked(id)
	onDisk := s.mu.tree.Remove(prefix.Disk, id)
	s.mu.Unlock()
	if onDisk {
		s.disk.Forget(id)
	}
	return true
}
