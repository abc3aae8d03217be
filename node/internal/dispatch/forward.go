package dispatch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/scheduler"
	"tandem/xfer"
)

// Services of a node for other nodes.
const (
	serviceGenerate = "generate"
	serviceEmbed    = "embed"
	serviceRerank   = "rerank"
	serviceLoad     = "load"
)

// call asks another node for one choice.
type call struct {
	Model   string         `json:"model"`
	Digest  string         `json:"digest"` // of the model's file
	Request engine.Request `json:"request"`
	// KeepAlive is how long the model stays loaded there; nil: as that node is configured.
	KeepAlive *time.Duration `json:"keep_alive,omitempty"`
	// Need is the context that the request should get, if an automatic one can grow to it.
	Need int `json:"need,omitempty"`
	// Progress asks for messages with Response.Progress, which older nodes would not understand.
	Progress bool `json:"progress,omitempty"`
	// Stay returns a sequence to the paused node that handed it over, since no other can continue it.
	Stay bool `json:"stay,omitempty"`
	// Ticket names the sequence in that node's load reports.
	Ticket uint64 `json:"ticket,omitempty"`
	// MayMove allows the node to answer with Response.Better while the sequence is queued.
	MayMove bool `json:"may_move,omitempty"`
	// Load lets a background prefill load the model into free memory. Older nodes ignore it, and decline.
	Load bool `json:"load,omitempty"`
}

// submit hands one choice to the chosen node. Its tokens are remembered, so that another
// node, a restarted worker or a longer context can continue it.
func (dp *Dispatcher) submit(ctx context.Context, place *Placement, u *Handle, r engine.Request, journal *story.Journal) (answer, error) {
	first, err := dp.begin(ctx, place, u, r)
	place.mayMove = false // the relay continues a response that the client has accepted
	alone := place.Local && (u.trial || !dp.othersServe(u.model))
	if err != nil {
		return first, err
	}
	record := recorder{journal: journal}
	record.begin(place)
	return &relay{record: record, dispatcher: dp, use: u, request: r, place: *place, current: first, room: u.MaxContext(), alone: alone, queued: place.queued}, nil
}

// begin has a node compute one choice.
func (dp *Dispatcher) begin(ctx context.Context, place *Placement, u *Handle, r engine.Request) (answer, error) {
	place.asked = time.Now()
	if !place.Local {
		first, err := dp.submitThere(ctx, place, u, r)
		if err != nil {
			return nil, err
		}
		place.runsOn(first.pipeline)
		place.told(first.prefill, first.reason)
		place.LoadTime = max(place.LoadTime, first.load)
		return first, nil
	}
	if err := dp.shortage(u.model, r); err != nil {
		return nil, err
	}
	loaded, release, err := u.hold(continuing(ctx, r), u.needFor(r))
	if errors.Is(err, models.ErrNotFound) { // another node may still have it
		return nil, rpc.Removed(u.model.Name, dp.env.Config.Name)
	}
	if err != nil {
		return nil, err
	}
	first, err := dp.submitHere(ctx, u.model, loaded, r, place.ticket(), func(b *kvcache.Sequence) { place.told(b.Describe()) })
	if err != nil {
		release()
		return nil, err
	}
	local := &localAnswer{movable: first, release: release}
	if place.mayMove {
		if err := dp.awaitSlot(ctx, first, loaded.Engine.Stats()); err != nil {
			local.Wait()
			return nil, err
		}
	}
	place.runsOn(pipelineOf(loaded))
	return local, nil
}

// localAnswer is one choice that this node computes. It holds the engine until Wait.
type localAnswer struct {
	*movable
	release func()
}

// Wait implements answer.
func (a *localAnswer) Wait() {
	a.movable.Wait()
	a.release()
	a.dispatcher.fleet.AnnounceBlocks()
}

// submitHere begins a sequence on an engine of this node. What it lacks of the KV of
// the tokens, other nodes may give, or compute. found is told of that, and
// of what is kept here, if anything may be.
func (dp *Dispatcher) submitHere(ctx context.Context, m reports.Target, loaded *runner.Model, r engine.Request, ticket uint64, found func(*kvcache.Sequence)) (*movable, error) {
	var blocks *kvcache.Sequence
	if loaded.Pipeline != nil {
		loaded.Pipeline.Attach(&r)
	} else if !r.NoReuse {
		blocks = dp.transfers.OpenSequence(ctx, m, loaded, &r, len(r.Media) == 0)
	}
	if blocks != nil {
		found(blocks)
	}
	help := helpFor(r, blocks)
	seq, err := loaded.Engine.Submit(ctx, r)
	if err != nil {
		return nil, err
	}
	contract.ProgressOf(ctx).Follow(dp.sequenceProgress(seq, help))
	s := dp.makeMovable(ctx, seq, m, r, ticket, pipelineOf(loaded))
	s.loaded, s.blocks = loaded, blocks
	return s, nil
}

// submitThere hands one choice to another node and waits until it was accepted: for
// as long as that node lives, since it may have to load the model.
func (dp *Dispatcher) submitThere(ctx context.Context, place *Placement, u *Handle, r engine.Request) (*remoteAnswer, error) {
	to := place.node
	if outdated, err := dp.fleet.Outdated(u.model, requires(r)); slices.Contains(outdated, to) {
		return nil, err // it heads a pipeline, or its report arrived during placement
	}
	if err := dp.fleet.Sleepers.Wake(ctx, to); err != nil {
		return nil, err
	}
	s, err := dp.mesh.Link.OpenBound(ctx, to, rpc.NoDiskService(serviceGenerate, r.NoDiskCache))
	if err != nil {
		return nil, rpc.LostOr(ctx, to, err)
	}
	a := &remoteAnswer{peer: to, stream: s, result: engine.Result{PromptTokens: len(r.Tokens)}, watch: contract.ProgressOf(ctx)}
	a.watch.Follow(nil)
	part, err := a.begin(call{Model: u.model.Name, Digest: u.model.Digest, Request: r, KeepAlive: u.KeepAlive, Need: u.needFor(r), Progress: a.watch != nil,
		Stay: stays(ctx), Ticket: place.ticket(), MayMove: place.mayMove})
	switch {
	case err != nil:
		a.Wait()
		return nil, rpc.LostOr(ctx, to, err)
	case part.Refused != nil:
		a.Wait()
		return nil, part.Refused
	case part.Better != "" && place.mayMove:
		a.Wait()
		return nil, &requeued{part.Better}
	case part.Moved != "":
		a.Wait()
		return nil, part.Lost(to)
	}
	a.prefill, a.reason, a.load, a.pipeline = part.Prefill, part.Reason, part.Load, part.Pipeline
	a.modelWait = part.ModelWait
	return a, nil
}

// remoteAnswer is one choice that another node computes, as long as it does.
type remoteAnswer struct {
	peer            member.ID
	stream          *xfer.Stream
	prefill, reason string // what it said when it accepted
	load, modelWait time.Duration
	kv              story.KV
	pipeline        *contract.Pipeline
	result          engine.Result
	saved           contract.Savings
	first           time.Time // when the first token came
	watch           *contract.ProgressWatch
}

// begin sends the call and reads what the node says to it.
func (a *remoteAnswer) begin(c call) (rpc.Response, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return rpc.Response{}, err
	}
	if err := xfer.WriteMessage(a.stream, data); err != nil {
		return rpc.Response{}, err
	}
	return a.read()
}

// read returns the next message other than progress.
func (a *remoteAnswer) read() (rpc.Response, error) {
	for {
		var part rpc.Response
		err := rpc.ReadJSON(a.stream, rpc.ResponseMax, &part)
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF // an answer ends with its result
		}
		if err != nil || part.Progress == nil {
			return part, err
		}
		progress := *part.Progress
		a.watch.Follow(func() contract.Progress { return progress })
	}
}

// Next returns the next token; io.EOF after the last one; a *LostError if the node
// does not go on.
func (a *remoteAnswer) Next(ctx context.Context) (engine.Output, error) {
	part, err := a.read()
	a.saved = cmp.Or(a.saved, part.Saved)
	if part.KV != nil {
		a.kv = *part.KV
	}
	switch {
	case err != nil:
		return engine.Output{}, rpc.LostOr(ctx, a.peer, err)
	case part.Token != nil:
		generated := a.result.Generated + 1
		if part.Result != nil {
			a.result = *part.Result
		}
		if a.first.IsZero() {
			a.first = time.Now()
		}
		a.result.Generated, a.result.Decode = generated, time.Since(a.first) // until it tells, if it does
		return *part.Token, nil
	case part.Paused:
		return engine.Output{}, handedOver(a.peer)
	case part.Moved != "" && part.Crash == nil:
		return engine.Output{}, part.Lost(a.peer)
	case part.Result == nil:
		return engine.Output{}, &rpc.LostError{Node: a.peer, Err: errors.New("it sent an unexpected message")}
	}
	a.result = *part.Result
	if part.Crash != nil {
		return engine.Output{}, part.Crash
	}
	if part.NotFinite {
		return engine.Output{}, engine.ErrNotFinite
	}
	if part.Failed != "" {
		return engine.Output{}, errors.New(part.Failed)
	}
	return engine.Output{}, io.EOF
}

func (a *remoteAnswer) Cancel() { a.stream.Cancel("the request was cancelled") }

// Wait ends the use of the stream. The other node frees everything by itself.
func (a *remoteAnswer) Wait() { a.stream.Close() } // nothing of it is held here then

func (a *remoteAnswer) Result() engine.Result { return a.result }

func (a *remoteAnswer) Saved() contract.Savings { return a.saved }

// Bounds of the search for a node that goes on with an answer.
const (
	moveTime  = 30 * time.Second       // as long as a restarted node takes to come back
	movePause = 250 * time.Millisecond // between two looks at who is there
)

// relay is an answer that another node could go on with. It remembers the tokens, so that
// the next best node does if the one that computes is lost, or its engine breaks: a draw
// depends on seed and position alone, and the grammar is led to the end of what there is.
// What comes out is what would have come out without the loss.
//
// It is used by one goroutine.
type relay struct {
	dispatcher *Dispatcher
	use        *Handle
	request    engine.Request
	place      Placement
	current    answer
	record     recorder
	queued     time.Duration // in the queues of nodes that it left before its first slot
	room       int           // the largest context at the start: losing a node must not look like a full context
	log        []engine.Token
	before     engine.Result // what the nodes before current have done
	ended      *engine.Result
	saved      contract.Savings // until the first token
	suspicion  suspicion
	came       bool                // a token of current
	alone      bool                // no other node serves the model
	broke      bool                // an engine did, once
	load       []fleet.Reservation // of nodes that went on; that of the first is Generate's
}

// Next implements answer.
func (r *relay) Next(ctx context.Context) (engine.Output, error) {
	for {
		if r.ended != nil {
			return engine.Output{}, io.EOF
		}
		out, err := r.current.Next(ctx)
		r.record.observe(r.current, err)
		if len(r.log) == 0 {
			r.saved = r.current.Saved()
		}
		if err == nil {
			if !r.came {
				r.came = true
				r.suspicion.clear()
				r.dispatcher.fleet.Router.RecordSuccess(r.place.node, r.use.model.Key())
			}
			r.log = append(r.log, out.Token)
			return out, nil
		}
		if errors.Is(err, io.EOF) && r.came && r.current.Result().Reason == engine.FinishLength && !r.full() {
			if err = r.grow(ctx); err == nil {
				continue
			}
		}
		if crash, ok := errors.AsType[*engine.CrashError](err); ok && ctx.Err() == nil {
			if err := r.restart(ctx, crash); err != nil {
				return engine.Output{}, err
			}
			continue
		}
		lost := r.lostBy(ctx, err)
		if lost == nil {
			return out, err
		}
		if err := r.move(ctx, lost); err != nil {
			return engine.Output{}, err
		}
	}
}

// grow continues a response that has filled its node's context, which an automatic context
// answers with a reload. It returns io.EOF if that node has no longer one.
func (r *relay) grow(ctx context.Context) error {
	r.current.Wait()
	r.request.Generated = r.log
	next, err := r.dispatcher.begin(ctx, &r.place, r.use, r.request)
	if err == nil {
		r.before = r.Result()
		r.continueOn(r.place, next)
	} else if rpc.ExceedsContext(rpc.Refusal(r.use.model.Name, err)) {
		return io.EOF
	}
	return err
}

// continueOn switches to the node that has accepted the rest of the response.
func (r *relay) continueOn(place Placement, next answer) {
	r.place = place
	r.current = next
	r.came = false
	r.record.begin(&place)
}

// lostBy tells whether another node has to go on after an error; nil: the answer ends with
// it. An engine that breaks is replaced once: if the next one does, too, the request is
// likely to be the cause.
func (r *relay) lostBy(ctx context.Context, err error) *rpc.LostError {
	var lost *rpc.LostError
	switch {
	case errors.Is(err, engine.ErrHandedOver) && ctx.Err() == nil:
		return handedOver(r.place.node)
	case r.alone && r.place.Local, ctx.Err() != nil, errors.Is(err, io.EOF), errors.Is(err, context.Canceled), errors.Is(err, engine.ErrClosed):
		return nil
	case errors.As(err, &lost):
		return lost
	}
	lost = &rpc.LostError{Node: r.place.node, Err: err, EngineFailed: true}
	if r.broke {
		r.dispatcher.fleet.Router.RecordRefusal(lost.Node, r.use.model, lost)
		return nil
	}
	r.broke = true
	return lost
}

// move finds a node that goes on with the answer.
func (r *relay) move(ctx context.Context, lost *rpc.LostError) error {
	r.before = r.Result()
	r.current.Wait()
	r.request.Generated = r.log
	if full := r.full(); full {
		r.before.Reason = engine.FinishLength
		r.ended = &r.before
		return nil
	}
	loss := lossOf(lost, &r.place)
	r.record.end(loss)
	if loss == story.LostStage {
		defer r.nameGoneStages(r.place.Pipeline)
	}
	news := fmt.Sprintf("%s %s.", r.place.Decode, loss)
	contract.ProgressOf(ctx).Follow(nil)
	contract.Notify(ctx, news)
	crash, crashed := errors.AsType[*engine.CrashError](lost)
	paused := errors.Is(lost, engine.ErrHandedOver)
	if !crashed && !paused { // otherwise the node is well, and still a source of KV
		r.dispatcher.fleet.Router.RecordRefusal(lost.Node, r.use.model, lost)
	}
	var last error
	var lastRound bool
	give := time.NewTimer(r.failoverTimeout())
	defer give.Stop()
	refused, handovers := []member.ID{lost.Node}, handoversMax
	for {
		if stages := r.dispatcher.fleet.SleepingStages(r.use.model); len(stages) > 0 && r.dispatcher.fleet.Sleepers.Wake(ctx, stages...) == nil {
			refused = nil
			give.Reset(r.failoverTimeout())
		}
		place, err := r.dispatcher.placeAwake(ctx, func() (Placement, error) {
			return r.dispatcher.place(r.use, r.request.Salt, slices.Concat(r.request.Tokens, r.log), max(0, r.request.MaxTokens-len(r.log)), refused, true)
		})
		if err == nil {
			var next answer
			if next, err = r.dispatcher.begin(ctx, &place, r.use, r.request); err == nil {
				r.dispatcher.env.Events.Emit(event.RequestMoved{ID: r.request.Label, Model: r.use.model.Name, From: r.place.Decode, To: place.Decode, Pipeline: place.Pipeline, Tokens: len(r.log), Reason: lost.Error()})
				contract.Notify(ctx, fmt.Sprintf("%s The answer continues on %s.", news, place.Decode))
				r.continueOn(place, next)
				r.load = append(r.load, place.Reservations...)
				return nil
			}
			r.dispatcher.fleet.Router.Release(place.Reservations...)
			if long, ok := errors.AsType[*engine.PromptTooLongError](err); ok { // only this node is left
				return errNoFailover(r.place.Decode, &scheduler.TooLongError{Tokens: long.Tokens, Max: long.Context})
			}
			if ctx.Err() != nil || !rpc.Retryable(err) {
				return rpc.Refusal(r.use.model.Name, err)
			}
			r.dispatcher.fleet.Router.RecordRefusal(place.node, r.use.model, err)
			if refused, last = append(refused, place.node), err; handovers > 0 && r.dispatcher.headMoved(r.use.model, err) {
				handovers--
				give.Reset(r.failoverTimeout()) // the request may have waited there for most of the time
			}
			continue
		}
		nobodyElse := r.place.Pipeline == nil || last != nil // a head has to try the other nodes first
		if paused && nobodyElse && r.takeBack(ctx) {
			return nil
		}
		var busy *scheduler.Busy
		if lost.EngineFailed && !errors.As(err, &busy) { // nobody is left, and what broke is no better in a moment
			return lost.Err
		}
		select { // nobody is left: one that was asked may be free again, or back
		case <-time.After(movePause):
			refused = nil
		case <-give.C:
			if !lastRound { // this process may have been frozen for all of the time
				refused, lastRound = nil, true
				give.Reset(0)
				continue
			}
			if r.place.Pipeline != nil {
				return r.errNoPipeline(last, err)
			}
			if crashed && crash.Kind == engine.CrashFileChanged {
				return contract.Busy(http.StatusServiceUnavailable, time.Second, "%s; try again", crash.Detail)
			}
			if crashed {
				return errCrashed("%s, and no engine could continue: %w", crash.Detail, cmp.Or(last, err))
			}
			return fmt.Errorf("%w (%w)", errNoFailover(r.place.Decode, err), lost)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// full tells whether no token may follow: the last one came, but not the result.
func (r *relay) full() bool {
	total := len(r.request.Tokens) + len(r.log)
	return r.request.MaxTokens > 0 && len(r.log) >= r.request.MaxTokens || total >= r.room
}

// Cancel implements answer.
func (r *relay) Cancel() { r.current.Cancel() }

// Wait implements answer.
func (r *relay) Wait() {
	r.record.end("")
	r.current.Wait()
	r.dispatcher.fleet.Router.Release(r.load...)
	r.load = nil
	r.suspicion.clear()
}

// Saved implements answer.
func (r *relay) Saved() contract.Savings { return r.saved }

// Result implements answer: as if one node had done everything.
func (r *relay) Result() engine.Result {
	if r.ended != nil {
		return *r.ended
	}
	now := r.current.Result()
	if r.before.Generated == 0 {
		now.Queue += r.queued
		return now
	}
	sum := r.before
	sum.Reason = now.Reason
	sum.Generated += now.Generated
	sum.Drafted += now.Drafted
	sum.Accepted += now.Accepted
	sum.Decode += now.Prefill + now.Decode
	return sum
}
