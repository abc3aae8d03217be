package engine

import (
	"slices"

	"tandem/node/engine/draft"
)

// share records that the backend has copied the first n rows of src to dst.
func (c *cache) share(src, dst *entry, n int) {
	if !c.shares || src == dst {
		return
	}
	n = beforeImages(src.tokens[:n])
	for _, other := range c.entries {
		common := n
		if other != src {
			common = min(n, c.common[src.id][other.id])
		}
		if other != dst {
			c.common[dst.id][other.id] = common
			c.common[other.id][dst.id] = common
		}
	}
}

// unshare records that an entry has lost its rows from n on.
func (c *cache) unshare(en *entry, n int) {
	for id, common := range c.common[en.id] {
		c.common[en.id][id] = min(common, n)
		c.common[id][en.id] = min(common, n)
	}
}

// beforeImages counts the tokens before the first image. Later rows are not counted as shared,
// because a backend may have to move them to renumber their positions.
func beforeImages(tokens []Token) int {
	if i := slices.IndexFunc(tokens, IsPlaceholder); i >= 0 {
		return i
	}
	return len(tokens)
}

// overlap is by how much the lengths of the selected entries exceed the rows that they take.
func (c *cache) overlap(selected func(*entry) bool) (rows int) {
	for i, en := range c.entries {
		most := 0
		for j, earlier := range c.entries[:i] {
			if common := c.common[i][j]; common > most && selected(en) && selected(earlier) {
				most = common
			}
		}
		rows += most
	}
	return rows
}

// ownRows counts the rows that only this entry holds.
func (c *cache) ownRows(en *entry) int { return len(en.tokens) - slices.Max(c.common[en.id]) }

// idleRows adds up the lengths of the selected idle entries.
func (c *cache) idleRows(selected func(*entry) bool) (rows int) {
	for _, en := range c.entries {
		if en.owner == nil && selected(en) {
			rows += len(en.tokens)
		}
	}
	return rows
}

// held counts the rows of running sequences, and those that resident entries add.
func (c *cache) held() (live, resident int) {
	for _, en := range c.entries {
		if en.owner != nil {
			live += len(en.tokens)
		}
	}
	all := live + c.idleRows(everyEntry) - c.overlap(everyEntry)
	live -= c.overlap(func(en *entry) bool { return en.owner != nil })
	return live, all - live
}

// oldestIdle is the least recently used entry with rows that is neither in use nor spared, or nil.
func (c *cache) oldestIdle(spared func(*entry) bool) (oldest *entry) {
	for _, en := range c.entries {
		if en.owner == nil && len(en.tokens) > 0 && !spared(en) && (oldest == nil || en.used < oldest.used) {
			oldest = en
		}
	}
	return oldest
}

// canHoldCopy reports whether the pool has room for a copy of n rows now.
func (c *cache) canHoldCopy(n int) bool {
	if c.pool == 0 || c.shares {
		return true
	}
	for _, en := range c.entries {
		if en.owner != nil {
			n += min(len(en.owner.tokens)+draft.Max, en.owner.limit)
		}
	}
	return n+c.idleRows(everyEntry) <= c.pool
}

// makeRoomForCopy evicts idle entries until n rows of src can be copied, and reports whether they can.
func (c *cache) makeRoomForCopy(src *entry, n int) bool {
	for !c.canHoldCopy(n) {
		en := c.oldestIdle(func(en *entry) bool { return en == src || en.backlog != nil })
		if en == nil {
			return false
		}
		c.clear(en)
	}
	return true
}
