package engine

import (
	"slices"
	"time"
)

// restoreMin is how many tokens a restore must spare where nothing was measured.
const restoreMin = 16

// While others wait for their next token, a restore adds a restoreShare-th to each step and
// at most restoreTime. One that would then need more than restoreSteps gets more, up to
// what a prefill gets.
const (
	restoreTime  = 2 * time.Millisecond
	restoreShare = 12
	restoreSteps = 32
)

// restorable returns the position up to which s should be restored, given that n tokens
// are resident; 0 if those are as good. The rows of a BlockStream come later. Other Blocks
// return theirs here, or report that they are pending.
func (s *Sequence) restorable(e *Engine, n int) (rows []Rows, tokens int, pending bool) {
	if s.blocks == nil || s.noReuse || s.noRestore || s.retried {
		return nil, 0, false
	}
	rows, tokens, soon := s.blocks.Restorable()
	worth := func(tokens, spared int) bool {
		return s.insists && spared > 0 || e.pace.worthRestoring(tokens, spared, e.info.KV.Bytes())
	}
	most := len(s.tokens) - 1 // the logits of the last token are needed
	soon = min(soon, most)
	if s.stream != nil {
		if end := s.blockStart(soon); worth(end-s.blockStart(n), end-n) {
			return nil, end, false
		}
		return nil, 0, false
	}
	if worth(soon, soon-n) {
		return nil, 0, true
	}
	for tokens > most {
		last := rows[len(rows)-1]
		rows, tokens = rows[:len(rows)-1], tokens-last.Tokens
	}
	if !worth(tokens, tokens-n) {
		return nil, 0, false
	}
	return rows, tokens, false
}

// blockStart rounds a position down to a block boundary.
func (s *Sequence) blockStart(pos int) int { return pos - pos%s.blocks.Size() }

// restoreRows imports cached rows, those of the oldest sequence first, and reports whether
// there were any. If others wait for their next token, the rest follows with later steps.
func (e *Engine) restoreRows() (done bool) {
	begin := e.config.Now()
	waiting := slices.ContainsFunc(e.running, (*Sequence).ready)
	for _, s := range e.running {
		for s.restoring() && !e.awaitsWhole(s) && e.nextRows(s) {
			n, spent := len(s.rows), e.config.Now().Sub(begin)
			if waiting {
				n = e.pace.restorable(s.rows, e.restoreLimit(s)-spent)
			}
			if done && (n == 0 || spent > e.config.StepTime) { // new and cancelled requests must be seen
				return true
			}
			e.restore(s, max(n, 1))
			done = true
		}
	}
	return done
}

// restoreLimit is what the restore of s may add to the step of others.
func (e *Engine) restoreLimit(s *Sequence) time.Duration {
	if slices.ContainsFunc(e.running, (*Sequence).prefills) {
		return e.config.StepTime // the steps are long, so a small share of each would take seconds
	}
	limit := restoreTime
	if step, _, _ := e.rates.decode(); step > 0 {
		limit = min(limit, step/restoreShare)
	}
	if e.pace.restore == 0 {
		return limit
	}
	seconds := float64((s.restoreTo-s.restoreFrom)*e.info.KV.Bytes()+e.info.StateBytes+e.info.Whole.At(s.restoreTo)) / e.pace.restore
	return max(limit, min(time.Duration(seconds*float64(time.Second))/restoreSteps, e.config.StepTime))
}

// nextRows reports whether s has rows to import now. It ends the restore if no more come.
func (e *Engine) nextRows(s *Sequence) bool {
	more := false
	if len(s.rows) == 0 && s.stream != nil {
		s.rows, more = s.stream.Next(s.computed, s.restoreTo)
	}
	if len(s.rows) == 0 && !more {
		e.endRestore(s)
	}
	return len(s.rows) > 0
}

// restore imports the next n blocks of s. If that fails, s starts again without them.
func (e *Engine) restore(s *Sequence, n int) {
	begin := e.config.Now()
	piece, tokens, size := s.rows[:n], 0, 0
	for _, r := range piece {
		tokens, size = tokens+r.Tokens, size+len(r.Data)
	}
	if err := e.importRows(s, piece); err != nil {
		e.config.Hooks.KVFailed(s.label, err)
		e.giveUp(s)
		s.rows, s.restoreTo, s.noRestore = nil, 0, true
		e.place(s)
		return
	}
	e.stats.LastStep = e.config.Now() // a long restore is no stall
	// A pipeline imports tickets, and waits for the steps in flight: that is no restore rate.
	if _, remote := e.backend.(RemoteCheckpointer); !remote {
		e.pace.restored(size, e.stats.LastStep.Sub(begin))
	}
	s.rows = s.rows[n:]
	s.computed += tokens
	e.cache.grow(s.entry, s.tokens[:s.computed:s.computed])
}

// endRestore accounts for what was restored; prefill computes the rest.
func (e *Engine) endRestore(s *Sequence) {
	if s.entry.refilling {
		e.abandonRefill(s)
		return
	}
	if s.checkpoints.arrival != nil && !e.restoreState(s) {
		e.dirty.Store(true) // another restore may have begun
		return
	}
	if s.computed < s.restoreTo && e.shareInstead(s) {
		return
	}
	elsewhere := s.blocks.Restored(s.computed)
	s.restoreTo = 0
	if restored := max(0, min(s.computed, s.prompt)-s.restoreFrom); !s.resumed { // its own rows are no cache hit
		if !s.probe {
			e.stats.Restored += int64(restored)
		}
		s.result.RestoredTokens, s.result.ElsewhereTokens = restored, min(elsewhere, restored)
	}
	e.reused(s)
}
