package engine

import (
	"slices"
	"time"

	"tandem/internal/fair"
)

const (
	// yieldPoll is how often sequences are considered for yielding while no request arrives.
	yieldPoll = 100 * time.Millisecond
	// yieldRest is the cost that a sequence must have left to yield; a shorter one finishes.
	yieldRest = 16
)

// tenure is a sequence's time in its slot.
type tenure struct {
	admitted time.Time
	caughtUp time.Time // when it had recovered the rows that it gave up; zero: not yet
	lost     int       // tokens that were computed when it last lost its slot
	resumer  Resumer   // its Blocks, if they are one
	resumed  bool      // it has lost a slot before
	yielding bool      // it gives up its slot once no step of it is in flight

	passed        bool // it was admitted while an earlier one waited for rows
	crowdedOut    bool // it waits in the queue because the pool was full
	overestimated bool // it was paused before it caught up, so it may share less than expected
}

// reclaimSlot takes the slot of one sequence for a waiting one, if slots or rows are lacking: that of a
// sequence whose reader does not read, or else of one that has to yield. changed says that the
// queue may have changed.
func (e *Engine) reclaimSlot(changed bool) {
	if e.successor != nil {
		e.handOver()
		return
	}
	if len(e.running) < e.config.Parallel && !e.crowded || !e.hasQueue() {
		return
	}
	now := e.config.Now()
	if s := e.stalled(now); s != nil {
		e.park(s)
	} else if changed || now.Sub(e.yieldChecked) >= yieldPoll {
		e.yieldChecked = now
		if s, e.successor = e.chooseYield(now); s != nil {
			s.yielding = true
			e.handOver()
		}
	}
}

// stalled returns the sequence whose reader has been away for longest, or nil.
func (e *Engine) stalled(now time.Time) (stalled *Sequence) {
	var longest time.Duration
	for _, s := range e.running {
		if d := s.out.unreadFor(now); (s.paused || d >= e.config.StallTime) && (stalled == nil || d > longest) {
			stalled, longest = s, d
		}
	}
	return stalled
}

// park keeps s out of the queue until its reader reads again.
func (e *Engine) park(s *Sequence) {
	if s.inFlight() {
		return
	}
	s.out.park()
	if tokens, ok := e.vacate(s, stateParked); ok {
		e.config.Hooks.Parked(s.label, tokens)
	}
}

// chooseYield finds a running sequence that should give its slot to a waiting one: that of the
// lowest priority, and then the one with the fewest rows to restore.
func (e *Engine) chooseYield(now time.Time) (from, to *Sequence) {
	able := slices.DeleteFunc(slices.Clone(e.running), func(s *Sequence) bool { return !e.mayYield(s, now) })
	if len(able) == 0 {
		return nil, nil
	}
	slices.SortStableFunc(able, func(a, b *Sequence) int {
		if a.ticket.Priority != b.ticket.Priority {
			return a.ticket.Priority - b.ticket.Priority
		}
		return a.computed - b.computed
	})
	e.mu.Lock()
	defer e.mu.Unlock()
	tickets := e.ticketsLocked()
	for _, head := range e.mu.order.Heads(tickets) {
		to = e.mu.queue[slices.Index(tickets, head)]
		outranked := slices.DeleteFunc(slices.Clone(able), func(s *Sequence) bool { return !e.outranks(to, s) })
		if len(outranked) > 0 && !e.admits(to) && e.fitsWithout(to, outranked...) {
			enough := slices.IndexFunc(outranked, func(s *Sequence) bool { return e.fitsWithout(to, s) })
			return outranked[max(enough, 0)], to
		}
	}
	return nil, nil
}

// fitsWithout reports whether the pool has rows for s once some running sequences have left.
func (e *Engine) fitsWithout(s *Sequence, leaving ...*Sequence) bool {
	staying := slices.DeleteFunc(slices.Clone(e.running), func(r *Sequence) bool { return slices.Contains(leaving, r) })
	return e.fits(noEntry, staying, []*Sequence{s})
}

// mayYield reports whether s is long, and can continue from the prefix cache. It first makes
// progress for YieldTime, and for as long as it took to resume, so it cannot starve.
func (e *Engine) mayYield(s *Sequence, now time.Time) bool {
	if s.resumer == nil || !s.ready() || s.noReuse || s.noRestore || s.retried || s.awaited() || s.caughtUp.IsZero() {
		return false
	}
	return now.Sub(s.caughtUp) >= max(e.config.YieldTime, s.caughtUp.Sub(s.admitted)) &&
		s.pending()/fair.PromptPerToken+s.limit-len(s.tokens) > yieldRest && s.resumer.Resumable(s.computed)
}

// outranks reports whether a waiting sequence has a better claim to a slot than a running one:
// a higher priority, or a tenant, or else a request, that holds at least two slots fewer.
func (e *Engine) outranks(waiting, running *Sequence) bool {
	w, r := &waiting.ticket, &running.ticket
	if w.Priority != r.Priority {
		return w.Priority > r.Priority
	}
	lead := 0
	for _, s := range e.running {
		t := &s.ticket
		if t.Client == r.Client && (w.Client != r.Client || t.Job == r.Job && t.Job != "") {
			lead++
		}
		if t.Client == w.Client && (w.Client != r.Client || t.Job == w.Job) {
			lead--
		}
	}
	return lead >= 2
}

// handOver takes the slot of the yielding sequence for e.successor, which admit then prefers.
// It ends the handover once the successor has left the queue, has room anyway, or needs another
// sequence to yield too.
func (e *Engine) handOver() {
	e.mu.Lock()
	waits := e.successor.state == stateQueued
	hasRoom := waits && e.admits(e.successor)
	e.mu.Unlock()
	var from *Sequence
	if i := slices.IndexFunc(e.running, func(s *Sequence) bool { return s.yielding }); i >= 0 {
		from = e.running[i]
	}
	switch {
	case !waits || from != nil && (from.retried || hasRoom) || from == nil && !hasRoom:
		if e.successor = nil; from != nil {
			from.yielding = false
		}
		e.dirty.Store(true) // another request may deserve a slot
	case from != nil && !from.inFlight():
		if tokens, ok := e.vacate(from, stateQueued); ok {
			e.config.Hooks.Yielded(from.label, tokens)
		}
	}
}

// vacate takes the slot of s, of which no step is in flight. Its rows become resident and go
// to the prefix cache. It returns their number, and false if s was cancelled meanwhile.
func (e *Engine) vacate(s *Sequence, state sequenceState) (tokens int, ok bool) {
	e.endSharing(s, errLeftSlot)
	e.checkpointEnd(s)
	if !e.keepBlocks(s, true) && s.resumer != nil {
		e.deferExport(s)
	}
	tokens = s.computed
	e.leave(s)
	if s.entry != nil {
		e.cache.keep(s.entry)
		s.entry, s.computed = nil, 0
	}
	s.lost, s.resumed, s.yielding = tokens, true, false
	if s.resumer != nil {
		s.hadKept = tokens
	}
	e.mu.Lock()
	e.mu.slots--
	cause := s.cancel // since this turn's look: nobody looks at it again
	switch {
	case cause != nil:
		s.state = stateEnded
	case state == stateParked:
		s.state, e.mu.parked = stateParked, append(e.mu.parked, s)
	default:
		e.queueLocked(s)
	}
	e.mu.Unlock()
	e.dirty.Store(true)
	if cause != nil {
		s.end(FinishCancelled, cause)
	}
	return tokens, cause == nil
}

// beginTenure prepares s for a slot. If it had one before, it looks its rows up anew.
func (e *Engine) beginTenure(s *Sequence) {
	s.admitted, s.caughtUp = e.config.Now(), time.Time{}
	if !s.resumed {
		e.admissions++
		s.number, s.caughtUp = e.admissions, s.admitted
		return
	}
	if s.resumer == nil {
		return
	}
	blocks := s.resumer.Resume(slices.Clip(s.tokens))
	if s.blocks != nil {
		s.blocks.Close()
	}
	s.exporter = exporter{label: s.label, blocks: blocks, checkpoints: s.checkpoints}
	s.stream, _ = blocks.(BlockStream)
	if s.checkpoints.block > 0 {
		s.states, _ = blocks.(CheckpointStream)
	}
	s.checkpoints.failed, s.noRestore = nil, false
	s.checkpoints.missed = false
	blocks.Start(e.poke)
}

func (e *Engine) hasQueue() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.mu.queue) > 0
}

// unparkLocked queues the parked sequences that are read again.
func (e *Engine) unparkLocked() {
	e.mu.parked = slices.DeleteFunc(e.mu.parked, func(s *Sequence) bool {
		if s.out.isParked() {
			return false
		}
		e.queueLocked(s)
		return true
	})
}
