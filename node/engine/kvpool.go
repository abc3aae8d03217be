package engine

import (
	"cmp"
	"slices"
	"time"

	"tandem/internal/fair"
	"tandem/node/engine/draft"
)

// With Info.KVPool, all sequences draw their rows from one budget. A request is admitted if its
// tokens fit. As responses grow, idle entries go first, and then a running sequence is paused.

const (
	// Admission leaves each sequence a headroomShare-th of the pool to grow, at most headroomMax tokens.
	headroomShare = 64
	headroomMax   = 512
	// pauseGrace is how long a slow store may delay the others while it takes the rows of a paused sequence.
	pauseGrace = 10 * time.Second
)

// demand is the rows that sequences need after growing by ahead tokens, together with the idle
// entries that counts selects. It is exact for sequences that have an entry. The others are
// expected to share what they have in common with an earlier one.
func (e *Engine) demand(sequences []*Sequence, ahead int, counts func(*entry) bool) (rows int) {
	for i, s := range sequences {
		rows += min(len(s.tokens)+ahead, s.limit)
		if s.entry == nil {
			rows -= e.expectedShare(s, sequences, i)
		}
	}
	return rows + e.cache.idleRows(counts) - e.cache.overlap(func(en *entry) bool {
		if en.owner != nil {
			return slices.Contains(sequences, en.owner)
		}
		return counts(en)
	})
}

func noEntry(*entry) bool    { return false }
func everyEntry(*entry) bool { return true }

// expectedShare is the longest prefix that sequences[i], which has no entry, can take from another.
func (e *Engine) expectedShare(s *Sequence, sequences []*Sequence, i int) (rows int) {
	if !e.cache.shares || s.noReuse || s.retried || s.overestimated {
		return 0
	}
	for j, other := range sequences {
		if (j < i || other.entry != nil) && other.salt == s.salt {
			rows = max(rows, commonPrefix(other.tokens, s.tokens[:len(s.tokens)-1]))
		}
	}
	return beforeImages(s.tokens[:rows])
}

func (e *Engine) headroom() int {
	return max(min(e.cache.pool/headroomShare, headroomMax), 2*draft.Max)
}

// fits reports whether sequences can run together, beside the idle entries that counts selects.
func (e *Engine) fits(counts func(*entry) bool, sequences ...[]*Sequence) bool {
	return e.cache.pool == 0 || e.demand(slices.Concat(sequences...), e.headroom(), counts) <= e.cache.pool
}

// admits reports whether s needs no running sequence to leave.
func (e *Engine) admits(s *Sequence) bool {
	return len(e.running) < e.config.Parallel && e.fits(noEntry, e.running, []*Sequence{s})
}

// freeRows is the length of the longest prompt that would be admitted now.
func (e *Engine) freeRows() int {
	foreground := slices.DeleteFunc(slices.Clone(e.running), func(s *Sequence) bool { return s.background })
	if len(foreground) == 0 {
		return e.cache.pool
	}
	return max(0, e.cache.pool-e.demand(foreground, e.headroom(), noEntry)-e.headroom())
}

// resumesFirstLocked returns i, or the place in the queue of a paused sequence that precedes that one.
func (e *Engine) resumesFirstLocked(i int) int {
	for j, s := range e.mu.queue {
		if next := e.mu.queue[i]; next.crowdedOut && s.crowdedOut && s.number < next.number && s.ticket.Priority >= next.ticket.Priority {
			i = j
		}
	}
	return i
}

// passerLocked finds a queued sequence that may run while head waits for rows, or returns -1. All
// that have passed must fit beside head, so that head waits only for the sequences before it.
func (e *Engine) passerLocked(head *Sequence) int {
	beside := slices.DeleteFunc(slices.Clone(e.running), func(s *Sequence) bool { return !s.passed })
	for _, i := range e.mu.order.Predict(e.ticketsLocked(), len(e.mu.queue)) {
		s := e.mu.queue[i : i+1]
		if s[0] != head && !s[0].crowdedOut && e.fits(e.reserved, e.running, s) && e.fits(noEntry, beside, s, []*Sequence{head}) {
			return i
		}
	}
	return -1
}

// makeRoom frees the rows that the next restore and step may need. It returns false while those
// are still being exported.
func (e *Engine) makeRoom() bool {
	c := &e.cache
	if c.pool == 0 {
		return true
	}
	for e.demand(e.running, e.draftMax, noEntry) > c.pool {
		if len(e.flights) > 0 {
			e.collect(true)
		} else {
			e.pauseForRoom()
		}
	}
	for e.demand(e.running, e.draftMax, everyEntry) > c.pool {
		en := c.oldestIdle(e.reserved)
		if en == nil {
			e.lacksRows = true
			return false
		}
		c.clear(en)
	}
	e.lacksRows = false
	e.shedIdleRows()
	return true
}

// pauseForRoom takes the slot of a sequence whose reader does not read, or else of the youngest of
// the lowest priority. Paused sequences keep their age and resume in its order, and none fits again
// until an older one has ended. So without higher priorities it is paused at most once for each older sequence.
func (e *Engine) pauseForRoom() {
	if s := e.stalled(e.config.Now()); s != nil {
		e.park(s)
		return
	}
	s := slices.MinFunc(e.running, func(a, b *Sequence) int {
		return cmp.Or(cmp.Compare(a.claimToRows(), b.claimToRows()), cmp.Compare(b.number, a.number))
	})
	en := s.entry
	s.yielding = true
	s.crowdedOut = true
	s.overestimated = s.pending() > 1
	if tokens, ok := e.vacate(s, stateQueued); ok {
		e.config.Hooks.Yielded(s.label, tokens)
	}
	if en != nil && en.backlog != nil {
		en.backlog.ended = e.config.Now().Add(pauseGrace)
	}
}

// claimToRows is the priority of s. A prefill for another node comes first, since it does not grow.
func (s *Sequence) claimToRows() int {
	if s.awaited() {
		return fair.High + 1
	}
	return s.ticket.Priority
}
