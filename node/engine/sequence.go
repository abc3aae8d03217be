package engine

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"tandem/internal/fair"
)

// Sequence is one request in the engine: queued, then running in a slot, perhaps
// parked and queued again, then ended. Next is for one goroutine; the other methods are for any.
//
// The fields below "owner" belong to the engine's owner goroutine from the moment
// the sequence leaves the queue, and to whoever holds the engine's lock before.
type Sequence struct {
	engine     *Engine
	arrival    uint64 // order of arrival
	salt       string
	prompt     int // tokens of the prompt: tokens[:prompt]
	limit      int // tokens with which the sequence ends
	noReuse    bool
	background bool // see Request
	keep       bool // likewise
	probe      bool // likewise
	insists    bool // on a restore, whatever it costs
	sampling   Sampling
	media      []Media
	hadKept    int // tokens of the prompt that blocks is expected to deliver
	submitted  time.Time
	ctxErr     func() error // of the context of Submit
	detach     func() bool  // stops listening to the context of Submit
	out        outbox
	progress   atomic.Pointer[PrefillProgress]
	seated     chan struct{} // closed when it first gets a slot
	done       chan struct{} // closed when nothing is held any more

	// Guarded by engine.mu.
	state  sequenceState
	cancel error       // why it was cancelled; nil if it was not
	ticket fair.Ticket // its client and job never change

	// owner
	number    uint64 // order of first admission
	sampler   Sampler
	tokens    []Token   // prompt, then what was generated
	computed  int       // tokens whose rows are in the cache: len(entry.tokens)
	entry     *entry    // nil until a place was found: then computed is 0
	leader    *Sequence // that is computing what this one can share; entry is nil then
	shared    int       // tokens to be shared with leader
	fetching  bool      // kept rows are on their way; entry is nil then
	rows      []Rows    // kept rows that are still to be written behind those of entry
	running   bool      // in engine.running
	paused    bool      // the outbox is full
	noRestore bool      // kept rows could not be written
	noRefill  bool      // a refill of the sliding window failed
	retried   bool      // an engine error hit it before: no reuse, and the next is the end
	suspect   bool      // runs alone until a token shows that it does no harm
	cached    int       // prompt tokens that no placement had to compute
	result    Result
	started   time.Time // first step that computed something of it
	first     time.Time // first token

	sent      int   // tokens after computed that are in flight, without drafts
	barrier   bool  // no further chunk starts before those have completed
	cancelled bool  // it ends when they have
	failure   error // of a step that contained it, until all steps have completed

	displaced []Request // by a probe
	sharing   *sharing  // nil: it computes all layers

	turn fair.Ticket // for the next chunk of its prompt

	tenure
	speculation
	exporter
	restoreFrom, restoreTo int           // positions being restored; restoreTo is 0 otherwise
	throttled              time.Time     // when it last waited for the store; zero: it does not
	throttledFor           time.Duration // in total
}

// sequenceState is where a sequence is.
type sequenceState int

const (
	stateQueued sequenceState = iota
	stateRunning
	stateParked // its reader does not read; queued again when it does
	stateEnded
)

// pending is the number of tokens whose rows are missing: at least 1, and exactly
// 1 for a sequence that decodes.
func (s *Sequence) pending() int { return len(s.tokens) - s.computed }

// waiting is how many tokens are to be computed before the next one is generated, beside
// the last of them.
func (s *Sequence) waiting() int { return max(0, len(s.tokens)-max(s.computed, s.hadKept)-1) }

// ready tells whether a step may compute tokens of s.
func (s *Sequence) ready() bool {
	return s.entry != nil && !s.restoring() && !s.paused && s.throttled.IsZero() && !s.cancelled && !s.yielding
}

// unsent is the number of pending tokens that are not in flight.
func (s *Sequence) unsent() int { return s.pending() - s.sent }

func (s *Sequence) inFlight() bool { return s.sent > 0 }

// streams reports whether s takes part in decode steps.
func (s *Sequence) streams() bool {
	return s.ready() && !s.suspect && s.pending() == 1 && s.sharing == nil
}

// prefills reports whether the next step may compute a chunk of s. A background prefill starts
// none between the end of its context and the cancellation that follows.
func (s *Sequence) prefills() bool {
	if s.keep && s.ctxErr() != nil || s.sharing != nil {
		return false
	}
	return s.ready() && !s.suspect && s.pending() > 1 && s.unsent() > 0 && !(s.barrier && s.inFlight())
}

func (s *Sequence) restoring() bool { return s.restoreTo > 0 }

// decodes tells whether somebody waits for the next token of s.
func (s *Sequence) decodes() bool { return s.ready() && len(s.tokens) > s.prompt }

// Next returns the next token. At the end it returns io.EOF, or the error that
// ended the sequence: the cause if it was cancelled, what the engine said if that
// failed. When ctx ends, Next cancels the sequence. Whenever Next returns an error
// the sequence holds nothing any more.
func (s *Sequence) Next(ctx context.Context) (Output, error) {
	for {
		out, state := s.out.take()
		switch state {
		case boxOutputResume:
			s.engine.poke()
			return out, nil
		case boxOutput:
			return out, nil
		case boxClosed:
			<-s.done
			if _, err := s.out.outcome(); err != nil {
				return Output{}, err
			}
			return Output{}, io.EOF
		}
		select {
		case <-s.out.wake:
		case <-ctx.Done():
			s.engine.cancel(s, context.Cause(ctx))
			<-s.done
			if _, err := s.out.outcome(); err != nil {
				return Output{}, err
			}
			return Output{}, context.Cause(ctx)
		}
	}
}

// Cancel ends the sequence: at once if it is queued, else after the step that is
// being computed. It does not wait for that, and Next then returns
// context.Canceled. To cancel an ended sequence does nothing.
func (s *Sequence) Cancel() { s.engine.cancel(s, context.Canceled) }

// ErrHandedOver ends a sequence that another node is to continue.
var ErrHandedOver = errors.New("the node is paused")

// HandOver is Cancel for a sequence that continues elsewhere. Next returns all tokens that were
// generated and then ErrHandedOver. A recurrent state is stored, so that none has to be recomputed.
func (s *Sequence) HandOver() { s.engine.cancel(s, ErrHandedOver) }

// Done is closed when the sequence has ended and holds nothing any more.
func (s *Sequence) Done() <-chan struct{} { return s.done }

// Wait returns when Done is closed.
func (s *Sequence) Wait() { <-s.done }

// Result is what the sequence has cost so far; Reason is empty before its end.
func (s *Sequence) Result() Result {
	r, _ := s.out.outcome()
	return r
}

// Position is the sequence's place in the queue by arrival, from 1; 0 while it is not queued.
func (s *Sequence) Position() int { return s.engine.position(s) }
