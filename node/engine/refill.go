package engine

// WindowRefiller is a Backend with a compact sliding window that can keep the full-attention
// rows of a prefix whose window rows were overwritten.
type WindowRefiller interface {
	// KeepFullAttention makes dst, which may be src, hold the first n positions of src without
	// their sliding-window rows. Once Info.WindowRows more positions are imported, dst equals
	// a sequence that was imported whole. After an error dst is empty.
	KeepFullAttention(src, dst SeqID, n int) error
}

// SharedWindows is a Backend whose sequences, with Info.Unified, draw their sliding-window rows from
// one pool. Any step may take the rows that have left a window, and a Copy has only one window.
type SharedWindows interface {
	// FirstWindowRow is the first position of seq that all layers still hold.
	FirstWindowRow(seq SeqID) int
}

// refillRows is how many positions a refill imports at least.
func (c *cache) refillRows() int {
	if c.windows != nil {
		return c.window
	}
	return c.windowRows
}

// refill is a restore of positions [from, to), at least refillRows, behind the full-attention
// rows of an entry. The zero value is none.
type refill struct {
	source   *entry
	common   int // tokens that source shares with the sequence
	from, to int
}

// planRefill finds a refill that imports less than a restore behind the n tokens at which
// source can resume.
func (e *Engine) planRefill(s *Sequence, source *entry, n int) (r refill) {
	c := &e.cache
	if c.refiller == nil || s.stream == nil || s.noReuse || s.noRestore || s.noRefill || s.retried {
		return refill{}
	}
	tokens := s.tokens[:len(s.tokens)-1] // the logits of the last token are needed
	for _, en := range c.entries {
		if common := commonPrefix(en.tokens, tokens); en.salt == s.salt && common > r.common {
			r.source, r.common = en, common
		}
	}
	_, _, soon := s.blocks.Restorable()
	r.to = s.blockStart(min(soon, len(tokens)))
	r.from = cutPoint(s.tokens, max(0, min(r.common, r.to-c.refillRows())), s.blocks.Size())
	start := cutPoint(s.tokens, n, s.blocks.Size())
	if start > 0 && !c.resumable(source, start) {
		start = 0
	}
	if r.from <= start || !e.pace.worthRestoring(r.to-r.from, r.to-n, e.info.KV.Bytes()) {
		return refill{}
	}
	return r
}

// beginRefill takes the source over if that loses little, else it copies its rows. If the
// backend fails, s is placed again.
func (e *Engine) beginRefill(s *Sequence, r refill) {
	c, src, dst := &e.cache, r.source, r.source
	c.touch(src)
	if copies := src.owner != nil || len(src.tokens)-r.common > r.common/cheapTail; copies && c.makeRoomForCopy(src, r.from) {
		if other := c.victim(src); other != nil {
			dst = c.clear(other)
		}
	}
	if dst.owner != nil { // the pool has no room for a copy
		s.noRefill = true
		e.place(s)
		return
	}
	if err := c.refiller.KeepFullAttention(src.id, dst.id, r.from); err != nil {
		e.config.Hooks.KVFailed(s.label, err)
		c.clear(dst)
		s.noRefill = true
		e.place(s)
		return
	}
	c.unshare(dst, r.from)
	c.share(src, dst, r.from)
	dst.tokens, dst.peak, dst.refilling = s.tokens[:r.from:r.from], r.from+c.refillRows(), true
	e.occupy(s, c.adopt(s, dst))
	s.computed, s.rows, s.restoreFrom, s.restoreTo = r.from, nil, r.from, r.to
}

// abandonRefill places s again after its blocks ended before the ring was full.
func (e *Engine) abandonRefill(s *Sequence) {
	e.giveUp(s)
	s.restoreTo, s.noRefill = 0, true
	e.place(s)
	e.dirty.Store(true) // another restore may have begun
}
