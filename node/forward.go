package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/scheduler"
	"tandem/xfer"
)

// Limits of messages between nodes, in bytes of JSON.
const (
	callMax   = 32 << 20 // a prompt of a million tokens with its grammar
	answerMax = 1 << 20  // one token with all its alternatives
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
}

// answerPart is one message of the node that computes: accepted or refused first, then
// tokens, the first of them with what its prompt cost, and at the end the result; moved
// instead of it says that somebody else has to go on.
type answerPart struct {
	Accepted bool           `json:"accepted,omitempty"`
	Prefill  string         `json:"prefill,omitempty"` // with Accepted: the node that computes most of the prompt, if another one does
	Reason   string         `json:"reason,omitempty"`  // with Accepted: how the prompt's KV comes there, in words
	Refused  *api.Error     `json:"refused,omitempty"`
	Load     time.Duration  `json:"load,omitempty"` // with Accepted: how long it waited for its model to be loaded
	Token    *engine.Output `json:"token,omitempty"`
	Result   *engine.Result `json:"result,omitempty"`
	Failed   string         `json:"failed,omitempty"` // with Result: what went wrong
	Moved    string         `json:"moved,omitempty"`
}

// lostError says that the node that computed an answer is gone, or gives it up.
type lostError struct {
	node   member.ID
	err    error
	broken bool // its engine failed; the node itself is there
}

func (e *lostError) Error() string { return fmt.Sprintf("node %s: %v", e.node.Short(), e.err) }

func (e *lostError) Unwrap() error { return e.err }

// saidError is why another node cannot answer, in its own words.
type saidError string

func (e saidError) Error() string { return string(e) }

// otherNodeMay tells whether a refusal is the node's and not the request's.
func otherNodeMay(err error) bool {
	var lost *lostError
	var known *api.Error
	err = refusal("", err)
	switch {
	case errors.As(err, &lost):
		return true
	case errors.As(err, &known):
		return known.Status >= http.StatusInternalServerError || known.Status == http.StatusTooManyRequests
	}
	return false
}

// cutOff tells whether a connection was lost, and perhaps not the node behind it.
func cutOff(err error) bool {
	var lost *xfer.PeerLostError
	return errors.As(err, &lost)
}

// submit hands one choice to the chosen node. Where others could go on with it, its tokens
// are remembered.
func (n *Node) submit(ctx context.Context, place *placement, u *use, r engine.Request) (answer, error) {
	first, err := n.begin(ctx, place, u, r)
	if err != nil || place.here && !n.othersServe(u.model) {
		return first, err
	}
	return &relay{home: n, use: u, request: r, place: *place, current: first, room: u.room()}, nil
}

// begin has a node compute one choice.
func (n *Node) begin(ctx context.Context, place *placement, u *use, r engine.Request) (answer, error) {
	if !place.here {
		first, err := n.submitThere(ctx, place.node, u, r)
		if err != nil {
			return nil, err
		}
		place.told(first.prefill, first.reason)
		place.loading = max(place.loading, first.load)
		return first, nil
	}
	loaded, release, err := u.hold(ctx, u.needFor(r))
	if err != nil {
		return nil, err
	}
	first, err := n.submitHere(ctx, u.model, loaded, r, true, func(b *sequenceBlocks) { place.told(b.told()) })
	if err != nil {
		release()
		return nil, err
	}
	return &localAnswer{Sequence: first, node: n, release: release}, nil
}

// localAnswer is one choice that this node computes. It holds the engine until Wait.
type localAnswer struct {
	*engine.Sequence
	node    *Node
	release func()
}

// Wait implements answer.
func (a *localAnswer) Wait() {
	a.Sequence.Wait()
	a.release()
	a.node.announceBlocks()
}

// submitHere begins a sequence on an engine of this node. What it lacks of the KV of
// the tokens, other nodes may give, or compute if mayAsk. found is told of that, and
// of what is kept here, if anything may be.
func (n *Node) submitHere(ctx context.Context, m target, loaded *loadedModel, r engine.Request, mayAsk bool, found func(*sequenceBlocks)) (*engine.Sequence, error) {
	if blocks := n.openBlocks(m, loaded, &r, mayAsk); blocks != nil {
		found(blocks)
	}
	return loaded.engine.Submit(ctx, r)
}

// submitThere hands one choice to another node and waits until it was accepted: for
// as long as that node lives, since it may have to load the model.
func (n *Node) submitThere(ctx context.Context, to member.ID, u *use, r engine.Request) (*remoteAnswer, error) {
	s, err := n.peers.link.OpenBound(ctx, to, noDiskService(serviceGenerate, r.NoDiskCache))
	if err != nil {
		return nil, lostOr(ctx, to, err)
	}
	a := &remoteAnswer{peer: to, stream: s, result: engine.Result{PromptTokens: len(r.Tokens)}}
	part, err := a.begin(call{Model: u.model.Name, Digest: u.model.Digest, Request: r, KeepAlive: u.keepAlive, Need: u.needFor(r)})
	switch {
	case err != nil:
		a.Wait()
		return nil, lostOr(ctx, to, err)
	case part.Refused != nil:
		a.Wait()
		return nil, part.Refused
	case part.Moved != "":
		a.Wait()
		return nil, &lostError{node: to, err: saidError(part.Moved)}
	}
	a.prefill, a.reason, a.load = part.Prefill, part.Reason, part.Load
	return a, nil
}

// lostOr is the cause of ctx if that has ended, else the loss of a node.
func lostOr(ctx context.Context, node member.ID, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return &lostError{node: node, err: err}
}

// remoteAnswer is one choice that another node computes, as long as it does.
type remoteAnswer struct {
	peer            member.ID
	stream          *xfer.Stream
	prefill, reason string // what it said when it accepted
	load            time.Duration
	result          engine.Result
	first           time.Time // when the first token came
}

// begin sends the call and reads what the node says to it.
func (a *remoteAnswer) begin(c call) (answerPart, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return answerPart{}, err
	}
	if err := xfer.WriteMessage(a.stream, data); err != nil {
		return answerPart{}, err
	}
	return a.read()
}

func (a *remoteAnswer) read() (answerPart, error) {
	data, err := xfer.ReadMessage(a.stream, answerMax)
	if err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF // an answer ends with its result
		}
		return answerPart{}, err
	}
	var part answerPart
	err = json.Unmarshal(data, &part)
	return part, err
}

// Next returns the next token; io.EOF after the last one; a *lostError if the node
// does not go on.
func (a *remoteAnswer) Next(ctx context.Context) (engine.Output, error) {
	part, err := a.read()
	switch {
	case err != nil:
		return engine.Output{}, lostOr(ctx, a.peer, err)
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
	case part.Moved != "":
		return engine.Output{}, &lostError{node: a.peer, err: saidError(part.Moved)}
	case part.Result == nil:
		return engine.Output{}, &lostError{node: a.peer, err: errors.New("it sent a message that means nothing")}
	}
	a.result = *part.Result
	if part.Failed != "" {
		return engine.Output{}, errors.New(part.Failed)
	}
	return engine.Output{}, io.EOF
}

func (a *remoteAnswer) Cancel() { a.stream.Cancel("the request was cancelled") }

// Wait ends the use of the stream. The other node frees everything by itself.
func (a *remoteAnswer) Wait() { a.stream.Close() } // nothing of it is held here then

func (a *remoteAnswer) Result() engine.Result { return a.result }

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
	home    *Node
	use     *use
	request engine.Request
	place   placement
	current answer
	room    int // the largest context at the start: losing a node must not look like a full context
	log     []engine.Token
	before  engine.Result // what the nodes before current have done
	ended   *engine.Result
	came    bool    // a token of current
	broke   bool    // an engine did, once
	load    []grant // of nodes that went on; that of the first is Generate's
}

// Next implements answer.
func (r *relay) Next(ctx context.Context) (engine.Output, error) {
	for {
		if r.ended != nil {
			return engine.Output{}, io.EOF
		}
		out, err := r.current.Next(ctx)
		if err == nil {
			if !r.came {
				r.came = true
				r.home.peers.worked(r.place.node, r.use.model.file())
			}
			r.log = append(r.log, out.Token)
			return out, nil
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

// lostBy tells whether another node has to go on after an error; nil: the answer ends with
// it. An engine that breaks is replaced once: if the next one does, too, the request is
// likely to be the cause.
func (r *relay) lostBy(ctx context.Context, err error) *lostError {
	var lost *lostError
	switch {
	case ctx.Err() != nil, errors.Is(err, io.EOF), errors.Is(err, context.Canceled), errors.Is(err, engine.ErrClosed):
		return nil
	case errors.As(err, &lost):
		return lost
	}
	lost = &lostError{node: r.place.node, err: err, broken: true}
	if r.broke {
		r.home.refusedBy(lost.node, r.use.model, lost)
		return nil
	}
	r.broke = true
	return lost
}

// move finds a node that goes on with the answer.
func (r *relay) move(ctx context.Context, lost *lostError) error {
	r.before = r.Result()
	r.current.Wait()
	r.request.Generated = r.log
	if full := r.full(); full {
		r.before.Reason = engine.FinishLength
		r.ended = &r.before
		return nil
	}
	r.home.refusedBy(lost.node, r.use.model, lost)
	give := time.NewTimer(r.home.peers.failoverTimeout)
	defer give.Stop()
	refused := []member.ID{lost.node}
	for {
		place, err := r.home.place(r.use, r.request.Salt, slices.Concat(r.request.Tokens, r.log), max(0, r.request.MaxTokens-len(r.log)), refused, true)
		if err == nil {
			var next answer
			if next, err = r.home.begin(ctx, &place, r.use, r.request); err == nil {
				r.home.events.emit(RequestMoved{ID: r.request.Label, Model: r.use.model.Name, From: r.place.Decode, To: place.Decode, Tokens: len(r.log), Reason: lost.Error()})
				r.place, r.current, r.came = place, next, false
				r.load = append(r.load, place.load...)
				return nil
			}
			r.home.peers.ended(place.load...)
			if long, ok := errors.AsType[*engine.PromptTooLongError](err); ok { // only this node is left
				return errNoFailover(r.place.Decode, &scheduler.TooLongError{Tokens: long.Tokens, Max: long.Context})
			}
			if ctx.Err() != nil || !otherNodeMay(err) {
				return err
			}
			r.home.refusedBy(place.node, r.use.model, err)
			refused = append(refused, place.node)
			continue
		}
		var busy *scheduler.Busy
		if lost.broken && !errors.As(err, &busy) { // nobody is left, and what broke is no better in a moment
			return lost.err
		}
		select { // nobody is left: one that was asked may be free again, or back
		case <-time.After(movePause):
			refused = nil
		case <-give.C:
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
	r.current.Wait()
	r.home.peers.ended(r.load...)
	r.load = nil
}

// Result implements answer: as if one node had done everything.
func (r *relay) Result() engine.Result {
	if r.ended != nil {
		return *r.ended
	}
	now := r.current.Result()
	if r.before.Generated == 0 {
		return now
	}
	sum := r.before
	sum.Reason = now.Reason
	sum.Generated += now.Generated
	sum.Decode += now.Prefill + now.Decode
	return sum
}
