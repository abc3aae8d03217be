package kvstore

import (
	"slices"

	"tandem/kvstore/block"
	"tandem/kvstore/prefix"
)

// Writing reports whether a block is reserved or committed, and not visible yet.
func (s *Store) Writing(id block.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.mu.closed && s.mu.writing[id] != nil
}

// Retire deletes a chain of blocks from all tiers, unless it is pinned, in use, or has been
// restored more than restores times. It may write to disk.
func (s *Store) Retire(chain []block.ID, restores int) {
	for _, id := range slices.Backward(chain) {
		s.mu.Lock()
		info, _ := s.mu.tree.Get(id)
		closed := s.mu.closed
		s.mu.Unlock()
		if closed || info.Spared > restores {
			return
		}
		s.evictBlock(id, &Evicted{})
	}
}

// anchors maps the parts of checkpoints among nodes, parents before children, to the blocks
// at which they were taken.
func (s *Store) anchors(infos []prefix.Info) map[block.ID]block.ID {
	anchors := map[block.ID]block.ID{}
	for _, n := range infos {
		if n.Count != 1 || s.opts.Key.NextPart(n.Parent) != n.ID && s.opts.Key.LastPart(n.Parent) != n.ID {
			continue
		}
		anchors[n.ID] = n.Parent
		if anchor, ok := anchors[n.Parent]; ok {
			anchors[n.ID] = anchor
		}
	}
	return anchors
}

// listPrefixes is prefixes for nodes that may include checkpoints. A checkpoint ends its
// prefix and gives it its id, so that pinning the prefix keeps the state too.
func (s *Store) listPrefixes(infos []prefix.Info) []Prefix {
	anchors, parts := s.anchors(infos), map[block.ID][]prefix.Info{}
	var rows []prefix.Info
	for _, n := range infos {
		if anchor, ok := anchors[n.ID]; ok {
			parts[anchor] = append(parts[anchor], n)
		} else {
			rows = append(rows, n)
		}
	}
	all, renamed := prefixes(rows, func(id block.ID) bool { return parts[id] != nil }), map[block.ID]block.ID{}
	for i := range all {
		p := &all[i]
		anchor, pinned := p.ID, p.Pinned
		for _, n := range parts[anchor] {
			if n.Tiers != 0 {
				p.StateBytes += n.Bytes
			}
			n.Count = 0
			p.add(n)
		}
		if pinned { // its id must stay the one to unpin
			p.ID, p.Pinned = anchor, true
		}
		renamed[anchor] = p.ID
		if id, ok := renamed[p.Parent]; ok {
			p.Parent = id
		}
	}
	return all
}
