package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/internal/fair"
	"tandem/node/engine/draft"
)

// Engine runs one model. Its methods may be called from any goroutine.
type Engine struct {
	backend Backend
	vocab   Vocab
	info    Info
	config  Config
	context int           // tokens of one sequence: no more than the cache holds
	wake    chan struct{} // one slot: the owner goroutine has something to look at
	dirty   atomic.Bool   // set before wake: a step must be preceded by a look at mu
	stopped chan struct{} // closed when the owner goroutine has ended

	replicas replicaSet
	clearing atomic.Bool // see ClearSlots

	// mu guards what callers and the owner goroutine share. It is never held while
	// the model computes.
	mu struct {
		sync.Mutex
		stopped bool           // refuse requests and end those that are there
		closed  bool           // then free the model
		users   sync.WaitGroup // calls of the backend on other goroutines; none begins once stopped
		queue   []*Sequence    // waits for a slot, in the order of arrival
		order   fair.Order     // of queue, or of embeds
		parked  []*Sequence    // has lost its slot until its reader reads
		slots   int            // slots taken: len(running)
		embeds  []*embedJob
		idle    bool      // the owner goroutine sleeps, or is about to
		since   time.Time // when it last finished a step or found work
		numbers uint64    // sequences submitted so far
		hold    time.Duration
		back    []*Sequence // background requests that have not ended
		used    time.Time
		forget  bool  // what was measured so far is to be forgotten
		stats   Stats // published after each step, without what is known here
	}

	// The rest belongs to the owner goroutine.
	cache   cache
	running []*Sequence // holds a slot each, in the order of admission
	batch   Batch
	work    []work
	pace    pace
	rates   rates
	flip    bool // the last step was that of a suspect
	stats   Stats

	notFinite [][]Token // the inputs that have failed since the last finite result

	prefillOrder fair.Order // of the running sequences' turns

	admissions   uint64    // sequences that have had a slot
	successor    *Sequence // the queued sequence for which another one yields
	yieldChecked time.Time
	crowded      bool // a slot is free, but the next in the queue waits for rows
	lacksRows    bool // the next step needs the rows of a backlog

	async          AsyncBackend // backend, if it is one
	depth          int          // steps that compute at the same time
	flights, spare []*flight
	landed         time.Time     // end of the last applied step
	streams        []*Sequence   // that decoded when the last step was planned
	group          int           // of streams, which was planned last
	streamSteps    int           // that streams get before the next prompt chunk
	gathering      time.Duration // how long new prompts still wait for others to share their pass

	draftMax int // longest draft; 0: no speculation
	costs    draft.Costs
	drafter  *drafter // nil: no draft model
	head     *mtpHead // nil: no multi-token prediction

	provenCuts []int
}

// New starts an engine, which owns b from then on and closes it at its end.
func New(b Backend, cfg Config) *Engine {
	e := newEngine(b, cfg)
	go e.run()
	return e
}

// newEngine makes an engine without its goroutine.
func newEngine(b Backend, cfg Config) *Engine {
	info := b.Info()
	e := &Engine{
		backend: b, vocab: b.Vocab(), info: info, config: cfg.withDefaults(info),
		context: info.Context,
		wake:    make(chan struct{}, 1), stopped: make(chan struct{}),
	}
	e.depth, e.draftMax, e.head = 1, draftLimit(cfg, info), newHead(info)
	if async, ok := b.(AsyncBackend); ok {
		e.async, e.depth = async, max(async.Depth(), 1)
	}
	if cfg.Draft != nil {
		e.drafter = newDrafter(cfg.Draft, b)
	}
	e.cache = newCache(b, func(en *entry) {
		e.noteDisplaced(en)
		e.config.Hooks.Evicted(len(en.tokens))
	})
	e.stats = Stats{Slots: e.config.Parallel, Context: e.context, KVCells: cmp.Or(info.KVPool, info.Context*info.Sequences)}
	e.stats.KVPool = info.KVPool
	e.stats.KVFree = info.KVPool
	e.stats.NoRanges = info.NoRanges
	e.mu.stats, e.mu.idle = e.stats, true
	return e
}

// Info describes the model. Info().Context is what is enforced.
func (e *Engine) Info() Info {
	info := e.info
	info.Context = e.context
	return info
}

// Vocab is the model's vocabulary.
func (e *Engine) Vocab() Vocab { return e.vocab }

// Submit queues a request. It returns a *PromptTooLongError, *InvalidTokenError,
// *GrammarError, *QueueFullError, ErrNoGeneration or ErrClosed if the request is
// refused, and the cause of ctx if that has ended. The end of ctx cancels the
// sequence at any time later. Submit does not wait, except for the compilation of
// a grammar.
func (e *Engine) Submit(ctx context.Context, r Request) (*Sequence, error) {
	s, err := e.route(ctx, r)
	if err != nil && r.Blocks != nil {
		r.Blocks.Close()
	}
	return s, err
}

func (e *Engine) submit(ctx context.Context, r Request) (*Sequence, error) {
	if err := e.validate(r); err != nil {
		return nil, err
	}
	if err := e.enter(ctx, r.Salt); err != nil {
		return nil, err
	}
	defer e.mu.users.Done()
	sampler, err := e.backend.NewSampler(r.Sampling, TextTokens(r.Tokens), r.Generated)
	if err != nil {
		return nil, err
	}
	s := e.newSequence(r, sampler)
	if s.blocks != nil { // before the owner goroutine can ask for what is kept
		s.blocks.Start(e.poke)
	}
	if err := e.enqueue(ctx, s); err != nil {
		sampler.Close()
		return nil, err
	}
	if !s.background {
		e.giveWay()
	}
	e.poke()
	return s, nil
}

// validate refuses what can never run here.
func (e *Engine) validate(r Request) error {
	if e.info.Pooled {
		return ErrNoGeneration
	}
	if n := len(r.Tokens) + len(r.Generated); n+1 > e.context {
		return &PromptTooLongError{Tokens: n, Context: e.context}
	}
	if n := len(r.Generated); r.MaxTokens > 0 && n >= r.MaxTokens {
		return fmt.Errorf("engine: %d tokens were generated already, at most %d are wanted", n, r.MaxTokens)
	}
	if len(r.Generated) > 0 {
		if err := e.checkTokens(r.Generated); err != nil {
			return err
		}
	}
	return e.checkPrompt(&r)
}

// checkTokens refuses token lists that are empty or not of this vocabulary.
func (e *Engine) checkTokens(tokens []Token) error {
	if len(tokens) == 0 {
		return &InvalidTokenError{}
	}
	size := e.vocab.Size()
	for i, t := range tokens {
		if t < 0 || int(t) >= size {
			return &InvalidTokenError{Index: i, Token: t, Size: size}
		}
	}
	return nil
}

// enter announces a user of the backend unless a request would be refused now.
func (e *Engine) enter(ctx context.Context, tenant string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	err := e.refuseLocked(ctx, tenant)
	if err == nil {
		e.mu.users.Add(1)
	}
	return err
}

// refuseLocked tells why a request cannot be queued.
func (e *Engine) refuseLocked(ctx context.Context, tenant string) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case e.mu.stopped:
		return ErrClosed
	case e.fullLocked(tenant):
		return &QueueFullError{Limit: e.config.QueueLimit, RetryAfter: e.retryAfterLocked()}
	}
	return nil
}

// Bounds of the advice to come back later.
const (
	retryAfterMin = time.Second
	retryAfterMax = time.Minute
)

// retryAfterLocked estimates when a place in the queue becomes free: when the next
// of the running sequences ends.
func (e *Engine) retryAfterLocked() time.Duration {
	next := e.mu.hold / time.Duration(max(e.mu.slots, 1))
	return min(max(next.Round(time.Second), retryAfterMin), retryAfterMax)
}

func (e *Engine) newSequence(r Request, sampler Sampler) *Sequence {
	limit := e.context
	if r.MaxTokens > 0 {
		limit = min(limit, len(r.Tokens)+r.MaxTokens)
	}
	s := &Sequence{
		engine: e, exporter: exporter{label: r.Label, blocks: r.Blocks}, salt: r.Salt, prompt: len(r.Tokens), limit: limit, noReuse: r.NoReuse, background: r.Background,
		sampling: r.Sampling, media: r.Media, sampler: sampler, submitted: e.config.Now(), seated: make(chan struct{}), done: make(chan struct{}),
		tokens: append(append(make([]Token, 0, min(limit, len(r.Tokens)+len(r.Generated)+answerRoom)), r.Tokens...), r.Generated...),
		cached: len(r.Tokens), result: Result{PromptTokens: len(r.Tokens)},
		out: outbox{limit: e.config.OutputBuffer, now: e.config.Now, wake: make(chan struct{}, 1)}, hadKept: r.Kept,
	}
	s.stream, _ = r.Blocks.(BlockStream)
	s.resumer, _ = r.Blocks.(Resumer)
	s.ticket = fair.Ticket{Client: fair.NewClient(r.Salt, r.Priority), Job: r.Label}
	s.turn = fair.Ticket{Client: s.ticket.Client}
	s.out.mu.result = s.result
	s.noDrafts, s.keep = r.NoDrafts || r.Background, r.Keep
	s.probe = r.Probe
	s.insists = r.Probe || r.AlwaysRestore
	s.sharing = newSharing(r)
	e.planCheckpoints(s, r)
	return s
}

// answerRoom is for how many generated tokens memory is taken in advance, so that
// steps seldom allocate.
const answerRoom = 512

// enqueue puts s at the end of the queue unless it is refused.
func (e *Engine) enqueue(ctx context.Context, s *Sequence) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.refuseLocked(ctx, s.salt); err != nil {
		return err
	}
	if s.background && e.mu.slots+len(e.mu.queue)+len(e.mu.parked)+len(e.mu.embeds) > len(e.mu.back) {
		return ErrGaveWay
	}
	e.mu.numbers++
	s.arrival = e.mu.numbers
	e.queueLocked(s)
	if s.background {
		e.mu.back = append(e.mu.back, s)
	} else {
		e.mu.used = e.config.Now()
	}
	e.wakeLocked()
	s.ctxErr = ctx.Err
	s.detach = context.AfterFunc(ctx, func() { e.cancel(s, context.Cause(ctx)) })
	return nil
}

// wakeLocked notes that there is work from now on.
func (e *Engine) wakeLocked() {
	if e.mu.idle {
		e.mu.idle, e.mu.since = false, e.config.Now()
	}
}

// poke makes the owner goroutine look at what changed before its next step.
func (e *Engine) poke() {
	e.dirty.Store(true)
	e.wakeUp()
}

func (e *Engine) wakeUp() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// cancel ends a sequence because of cause. A queued one is gone when it returns.
func (e *Engine) cancel(s *Sequence, cause error) {
	e.cancelIf(s, cause, func() bool { return true })
}

// cancelIf is cancel under a condition that is checked with the lock held. It reports whether this
// call cancelled s.
func (e *Engine) cancelIf(s *Sequence, cause error, condition func() bool) bool {
	e.mu.Lock()
	over := s.state == stateEnded || s.cancel != nil
	if over || !condition() {
		e.mu.Unlock()
		return false
	}
	s.cancel = cause
	queued := s.state == stateQueued || s.state == stateParked
	if queued {
		is := func(q *Sequence) bool { return q == s }
		e.mu.queue, e.mu.parked = slices.DeleteFunc(e.mu.queue, is), slices.DeleteFunc(e.mu.parked, is)
		s.state = stateEnded
		e.mu.users.Add(1)
	}
	e.mu.Unlock()
	if queued {
		s.end(FinishCancelled, cause)
		e.mu.users.Done()
	}
	e.poke()
	return true
}

// end frees what is left when a sequence is in no list any more, and tells its
// reader.
func (s *Sequence) end(reason FinishReason, err error) {
	s.engine.ended(s)
	s.detach()
	s.sampler.Close()
	if s.blocks != nil {
		s.blocks.Close()
	}
	s.result.Reason = reason
	s.engine.config.Hooks.Finished(s.label, s.result, err)
	s.out.close(s.result, err, reason == FinishCancelled && !errors.Is(err, ErrHandedOver))
	close(s.done)
}

func (e *Engine) position(s *Sequence) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Index(e.mu.queue, s) + 1
}

// ownStats is Stats without replicas.
func (e *Engine) ownStats() Stats {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.mu.stats
	for _, q := range e.mu.queue {
		if !q.background {
			s.Waiting += q.waiting() + 1
		}
	}
	s.Hold, s.Used = e.mu.hold, e.mu.used
	s.Running, s.Queued, s.Parked = e.mu.slots, len(e.mu.queue)+len(e.mu.embeds), len(e.mu.parked)
	for _, b := range e.mu.back {
		switch b.state {
		case stateQueued:
			s.Queued--
		case stateRunning:
			s.Running--
		}
	}
	if !e.mu.idle {
		s.Stalled = max(0, e.config.Now().Sub(e.mu.since))
	}
	return s
}

// Stop refuses new requests and ends all others with ErrClosed, without waiting
// for that. The model stays usable for its vocabulary until Close.
func (e *Engine) Stop() {
	e.replicas.stop()
	e.mu.Lock()
	e.mu.stopped = true
	e.mu.Unlock()
	e.poke()
}

// Close stops the engine, frees the model and waits for that or for the end of
// ctx, whose cause it then returns; the rest goes on nevertheless. Nobody may use
// the vocabulary any more. Close may be called more than once.
func (e *Engine) Close(ctx context.Context) error {
	e.mu.Lock()
	e.mu.stopped, e.mu.closed = true, true
	e.mu.Unlock()
	e.poke()
	select {
	case <-e.stopped:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// run is the owner goroutine.
func (e *Engine) run() {
	defer close(e.stopped)
	defer e.backend.Close()
	for {
		switch e.turn() {
		case turnIdle:
			e.sleep()
		case turnClosed:
			return
		}
	}
}

// sleep waits until there may be work.
func (e *Engine) sleep() {
	var poll <-chan time.Time
	if e.draining() {
		poll = time.After(backlogPoll)
	} else if e.gathering > 0 {
		poll = time.After(e.gathering)
	}
	select {
	case <-e.wake:
	case <-poll:
	}
}
