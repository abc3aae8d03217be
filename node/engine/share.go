package engine

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/node/engine/internal/bulk"
)

// In a shared prefill, a helper computes the front of each chunk, and the engine that has the
// request computes the back, while the helper is at the next chunk. In this order each step
// completes its rows, so they are exported as usual, and the helper may stop at any time.

// Order is what a helper is asked for: the front of Tokens[From:].
type Order struct {
	Tokens []Token `json:"tokens"`
	From   int     `json:"from"`
	Cut    int     `json:"cut"`
	Chunk  int     `json:"chunk"` // the most tokens of a piece
	// Stops are ascending positions at which a piece ends, and has the recurrent state.
	Stops []int `json:"stops,omitempty"`
}

// next is the end of the chunk that starts at pos.
func (o *Order) next(pos int) (end int, isStop bool) {
	end = min(pos+o.Chunk, len(o.Tokens))
	if pos < o.From {
		return min(end, o.From), false
	}
	if i, _ := slices.BinarySearch(o.Stops, pos+1); i < len(o.Stops) && o.Stops[i] <= end {
		return o.Stops[i], true
	}
	return end, false
}

// Piece is the front of one chunk. A helper that stops early ends with one that has only State.
type Piece struct {
	Tokens int
	Data   []byte // see RangeBackend
	State  []byte // of the front after these tokens, or empty
}

// Helper is another engine that shares the prefill of one request. Its methods are called on the
// owner goroutine, and must not wait. It holds nothing before Start.
type Helper interface {
	// Plan returns Order.Cut and Order.Chunk.
	Plan() (cut, chunk int)
	// Start sends the order. wake is called whenever Next has something new.
	Start(o Order, wake func())
	// Next returns the next piece, which is valid until the next call, or nil. Its sizes and values
	// have been checked. An error means that no more come.
	Next() (*Piece, error)
	// Finish asks the helper to stop early.
	Finish()
	// Close ends the help after so many tokens. err says why the rest is computed without it.
	Close(tokens int, err error)
}

var (
	errOtherWork  = errors.New("the decode node has other requests")
	errLittleLeft = errors.New("most of the prompt was cached")
	errLeftSlot   = errors.New("the request has left its slot")
)

// sharing is a sequence's part in a shared prefill. Ordinary steps leave such a sequence out.
type sharing struct {
	helper Helper // nil: this engine is the helper
	front  *Front // nil: this engine has the request
	order  Order
	begun  bool
	passes bool // this turn is that of other sequences
	// complete is the last position at which the back has all that it needs to go on alone.
	complete int
	state    []byte // the recurrent state at complete; in a helper only until the proof has ended
}

func newSharing(r Request) *sharing {
	if r.Helper == nil && r.front == nil {
		return nil
	}
	return &sharing{helper: r.Helper, front: r.front}
}

// shareStep advances a shared prefill, and reports whether there was anything to do.
func (e *Engine) shareStep() bool {
	for _, s := range e.running {
		switch {
		case s.sharing == nil || !s.ready():
		case len(e.flights) > 0:
			e.collect(true)
			return true
		case s.sharing.front != nil:
			if e.frontStep(s) {
				return true
			}
		default:
			worked, err := e.backStep(s)
			if err != nil || s.computed == len(s.sharing.order.Tokens) {
				e.continueAlone(s, err)
				return true
			}
			if worked {
				return true
			}
		}
	}
	return false
}

// backStep computes the next piece, if it has arrived. Other sequences cannot take part in such a
// step, so they end the sharing. A recurrent model takes turns with them until its state has arrived.
func (e *Engine) backStep(s *Sequence) (worked bool, err error) {
	sh := s.sharing
	if slices.ContainsFunc(e.running, func(o *Sequence) bool { return o != s && o.ready() && !o.background }) {
		if !sh.begun || sh.complete == s.computed {
			return false, errOtherWork
		}
		sh.helper.Finish()
		if sh.passes = !sh.passes; sh.passes {
			e.dirty.Store(true)
			return false, nil
		}
	}
	if !sh.begun {
		return true, e.beginBack(s)
	}
	p, err := sh.helper.Next()
	if p == nil {
		offered := s.offered
		e.exportUntil(e.config.Now())
		return s.offered > offered, err
	}
	end, isStop := sh.order.next(s.computed)
	if p.Tokens > 0 && (s.computed+p.Tokens != end || isStop && len(p.State) == 0) {
		return false, fmt.Errorf("the helper's piece at position %d does not match the order", s.computed)
	}
	began := e.config.Now()
	if err := e.checked(e.computeBack(s, s.tokens[s.computed:][:p.Tokens], p)); err != nil {
		e.config.Hooks.KVFailed(s.label, err)
		return false, err
	}
	e.observeRange(s.computed, p.Tokens, e.info.Layers-sh.order.Cut, began)
	if len(p.State) > 0 {
		if err := e.joinState(s, p.State, sh.state); err != nil {
			e.config.Hooks.KVFailed(s.label, err)
			sh.complete = 0 // its state was overwritten
			return false, err
		}
	}
	e.stats.Computed += int64(max(0, min(s.computed+p.Tokens, s.prompt)-s.computed))
	s.computed += p.Tokens
	if len(p.State) > 0 || len(sh.state) == 0 {
		sh.complete = s.computed
	}
	e.cache.grow(s.entry, s.tokens[:s.computed])
	e.cache.chargeIdleRows(p.Tokens)
	e.keepBlocks(s, e.info.Overlap == 0)
	return true, nil
}

// beginBack orders all of the prompt but its end, which needs logits and a local checkpoint.
func (e *Engine) beginBack(s *Sequence) error {
	sh := s.sharing
	end := PromptCheckpoint(len(s.tokens), max(s.checkpoints.block, 1))
	sh.order = Order{Tokens: s.tokens[:end:end], From: s.computed}
	o := &sh.order
	o.Cut, o.Chunk = sh.helper.Plan()
	if end-o.From <= max(o.Chunk, proofTokens) {
		return errLittleLeft
	}
	for _, at := range s.checkpoints.stops {
		if at.pos < end {
			o.Stops = append(o.Stops, at.pos)
		}
	}
	if e.info.StateBytes > 0 {
		o.Stops = append(o.Stops, end)
	}
	if err := e.checkOrder(o); err != nil {
		return err
	}
	s.started = e.config.Now()
	s.result.Queue = s.started.Sub(s.submitted)
	sh.helper.Start(*o, e.wakeUp)
	return e.beginRanges(s)
}

// checkOrder refuses what this engine cannot compute. Any goroutine may call it.
func (e *Engine) checkOrder(o *Order) error {
	cut, err := e.info.Cut(o.Cut)
	_, able := e.backend.(RangeBackend)
	switch {
	case err != nil:
		return err
	case !able || cut.StateBytes == 0 && e.info.StateBytes > 0:
		return fmt.Errorf("the model cannot be cut before layer %d", o.Cut)
	case len(o.Tokens) >= e.context:
		return &PromptTooLongError{Tokens: len(o.Tokens), Context: e.context}
	case o.From < 0 || o.From >= len(o.Tokens)-proofTokens:
		return fmt.Errorf("from is %d; allowed are 0 to %d", o.From, len(o.Tokens)-proofTokens-1)
	case o.Chunk < proofTokens || o.Chunk > e.info.MicroBatch:
		return fmt.Errorf("chunk is %d; allowed are %d to %d", o.Chunk, proofTokens, e.info.MicroBatch)
	case !slices.IsSorted(o.Stops) || len(o.Stops) > 0 && e.info.StateBytes == 0:
		return errors.New("stops must ascend, and need a model with recurrent state")
	}
	return e.checkTokens(o.Tokens)
}

// beginRanges saves what rewind needs, and proves the cut.
func (e *Engine) beginRanges(s *Sequence) error {
	sh := s.sharing
	sh.state = make([]byte, e.info.StateBytes)
	if sh.helper != nil {
		clear(sh.state) // faults it in, while the first piece is on its way
	}
	if len(sh.state) > 0 && s.computed > 0 {
		if err := e.cache.states.ExportState(s.entry.id, sh.state); err != nil {
			return err
		}
	}
	sh.complete = s.computed
	sh.begun = true
	return e.proveCut(s)
}

// rangeBatch makes the batch of tokens from a position on. The backend then holds more than the entry.
func (e *Engine) rangeBatch(s *Sequence, from int, tokens []Token) *Batch {
	e.batch.Reset()
	for i, t := range tokens {
		e.batch.Add(t, from+i, s.entry.id, false)
	}
	s.entry.peak = max(s.entry.peak, from+len(tokens))
	return &e.batch
}

func (e *Engine) noteRangeStep() {
	e.stats.Steps++
	e.stats.LastStep = e.config.Now()
}

// observeRange learns the prefill rate from a step over some layers, taking all layers for equal, as
// the plan of the cut does. Several GPUs are faster on a whole prompt than such a step shows.
func (e *Engine) observeRange(from, tokens, layers int, began time.Time) {
	if tokens == 0 || e.info.Overlap > 1 {
		return
	}
	took := e.config.Now().Sub(began)
	share := float64(layers) / float64(e.info.Layers)
	whole := time.Duration(float64(took) / share)
	if e.rates.stood(time.Duration(share*float64(tokens)*float64(e.pace.perToken)), took) {
		return
	}
	e.pace.observe(tokens, tokens, whole)
	e.rates.prefilledPart(tokens, share, float64(from)+float64(tokens)/2, whole)
}

// computeBack completes the rows of tokens. While a GPU does that, it exports earlier blocks.
func (e *Engine) computeBack(s *Sequence, tokens []Token, p *Piece) error {
	if len(tokens) == 0 {
		return nil
	}
	defer e.noteRangeStep()
	began := e.config.Now()
	cut := s.sharing.order.Cut
	err := e.backend.(RangeBackend).DecodeBack(e.rangeBatch(s, s.computed, tokens), cut, p.Data)
	if err != nil || e.info.Overlap == 0 {
		return err
	}
	expected := e.pace.perToken * time.Duration(len(tokens)*(e.info.Layers-cut)) / time.Duration(e.info.Layers)
	e.exportUntil(began.Add(expected * 3 / 4))
	step := Step{Phase: PhaseAwait}
	if e.async == nil {
		return step.compute(e.backend)
	}
	done := make(chan error, 1)
	e.async.Start(&step, func(err error) { done <- err })
	return <-done
}

// joinState fills whole with the recurrent states of the front and of s. The back does not read that of
// the front, so the backend needs it only when the sharing ends.
func (e *Engine) joinState(s *Sequence, front, whole []byte) error {
	if err := e.cache.states.ExportState(s.entry.id, whole); err != nil {
		return err
	}
	var copies []bulk.Pair
	for _, part := range e.info.Ranges.frontState(whole, s.sharing.order.Cut) {
		copies = append(copies, bulk.Pair{Dst: part, Src: front})
		front = front[min(len(part), len(front)):]
	}
	bulk.Copy(copies...)
	return nil
}

// rewind returns s to its last complete position.
func (e *Engine) rewind(s *Sequence) error {
	sh, en := s.sharing, s.entry
	s.computed = sh.complete
	en.tokens = en.tokens[:sh.complete]
	e.cache.dropSnapshots(en, sh.complete)
	e.cache.unshare(en, sh.complete)
	if len(sh.state) > 0 && sh.complete > 0 {
		return e.cache.states.ImportState(en.id, sh.complete, sh.state)
	}
	if !e.backend.Remove(en.id, sh.complete) {
		return fmt.Errorf("the engine cannot cut a sequence to %d tokens", sh.complete)
	}
	return nil
}

// continueAlone leaves the rest of the prompt to ordinary steps.
func (e *Engine) continueAlone(s *Sequence, why error) {
	e.endSharing(s, why)
	if s.entry == nil {
		e.place(s)
	}
}

// endSharing leaves s with complete rows and state, or without an entry. why is nil if all is done.
func (e *Engine) endSharing(s *Sequence, why error) {
	sh := s.sharing
	if sh == nil {
		return
	}
	defer func() { s.sharing = nil }()
	if sh.front != nil {
		e.endFront(s)
		return
	}
	if sh.begun && (why != nil || len(sh.state) > 0) {
		if err := e.rewind(s); err != nil {
			e.config.Hooks.KVFailed(s.label, err)
			e.giveUp(s)
		}
	}
	sh.helper.Close(max(0, sh.complete-sh.order.From), why)
}
