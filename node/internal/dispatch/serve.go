package dispatch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"tandem/cluster/member"
	"tandem/internal/chanlock"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/xfer"
)

// serveGenerate computes one choice for another node. It ends with the stream.
func (dp *Dispatcher) serveGenerate(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, rpc.RequestMax)
	if err != nil {
		return err
	}
	c, err := decodeCall(data)
	if err != nil {
		return err
	}
	dp.env.Running.Add(1)
	defer dp.env.Running.Add(-1)
	sending := chanlock.New()
	send := func(p rpc.Response) error {
		sending.Lock()
		defer sending.Unlock()
		return rpc.WriteJSON(s, p)
	}
	if dp.env.Stopping.Err() != nil {
		return send(rpc.Stopping())
	}
	// What this node gives up at its end, the other one takes back.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(dp.env.Requests, func() { cancel(errMoved) })()

	ctx = engine.WithClient(ctx, c.Request.Salt, c.Request.Priority)
	if ctx = continuing(ctx, c.Request); c.Stay {
		ctx = staying(ctx)
	}
	var watch *contract.ProgressWatch
	if c.Progress { // a failed write shows again at the next message
		ctx, watch = contract.WatchProgress(ctx, func(p contract.Progress) { _ = send(rpc.Response{Progress: &p}) })
		defer watch.Stop()
	}
	shared, leave := dp.forwarded.join(c)
	defer leave()
	u := &Handle{dispatcher: dp, shared: shared}
	defer func() { u.Release(c.KeepAlive) }()
	asked := time.Now()
	loaded, err := dp.engineFor(ctx, u, c)
	if err != nil {
		return send(rpc.Declined(c.Model, err))
	}
	part := rpc.Response{Accepted: true, Load: u.LoadTime(), ModelWait: max(0, time.Since(asked)-u.LoadTime()), Pipeline: pipelineOf(loaded)}
	seq, err := dp.submitHere(ctx, u.model, loaded, c.Request, c.Ticket, func(b *kvcache.Sequence) { part.Prefill, part.Reason = b.Describe() })
	if err != nil {
		return send(rpc.Response{Refused: rpc.AsAPIError(c.Model, err)})
	}
	defer func() {
		seq.Cancel()
		seq.Wait()
	}()
	if c.MayMove {
		if move, ok := errors.AsType[*requeued](dp.awaitSlot(ctx, seq, loaded.Engine.Stats())); ok {
			return send(rpc.Response{Better: move.to})
		}
	}
	if err := send(part); err != nil {
		return err
	}
	dp.logServed(c.Request.Label, c.Model)
	for first := true; ; first = false {
		out, err := seq.Next(ctx)
		watch.Finish()
		switch {
		case err == nil:
			part := rpc.Response{Token: &out}
			if first { // what the prompt cost, in case the end never comes
				so := seq.Result()
				part.Result, part.Saved = &so, seq.Saved()
				part.KV = new(seq.kv())
			}
			if err := send(part); err != nil {
				return err
			}
		case errors.Is(err, io.EOF):
			dp.fleet.AnnounceBlocks()
			result := seq.Result()
			return send(rpc.Response{Result: &result, Saved: seq.Saved(), KV: new(seq.kv())})
		case errors.Is(err, engine.ErrHandedOver):
			return send(rpc.Response{Moved: rpc.MovedStopping, Paused: true})
		case errors.Is(err, errMoved), errors.Is(err, engine.ErrClosed):
			return send(rpc.Stopping())
		case ctx.Err() != nil:
			return context.Cause(ctx)
		default:
			result := seq.Result()
			part := rpc.Response{Result: &result, Failed: err.Error(), NotFinite: errors.Is(err, engine.ErrNotFinite)}
			if part.Crash, _ = errors.AsType[*engine.CrashError](err); part.Crash != nil && dp.crashes.mayRetry(c.Request, result.Generated, part.Crash) {
				part.Moved = part.Failed
			}
			return send(part)
		}
	}
}

// decodeCall reads a call. Its values are in the ranges that the API allows; tokens,
// grammar and lengths are checked where the model is known.
func decodeCall(data []byte) (call, error) {
	var c call
	if err := json.Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("invalid JSON in call: %w", err)
	}
	r, s := &c.Request, &c.Request.Sampling
	if err := checkNames(c.Model, c.Digest, r.Label, r.Salt); err != nil {
		return c, err
	}
	for _, f := range []struct {
		name      string
		value     int
		low, high int
	}{
		{"max_tokens", r.MaxTokens, 0, math.MaxInt32}, {"top_k", int(s.TopK), 0, math.MaxInt32}, {"repeat_last_n", int(s.RepeatLastN), -1, math.MaxInt32},
		{"mirostat", int(s.Mirostat), 0, 2}, {"top_logprobs", s.TopLogprobs, -1, contract.MaxTopLogprobs}, {"logit_bias", len(s.LogitBias), 0, contract.MaxLogitBias},
		{"triggers", len(s.Triggers), 0, triggersMax},
	} {
		if f.value < f.low || f.value > f.high {
			return c, fmt.Errorf("call field %s is %d; allowed: %d to %d", f.name, f.value, f.low, f.high)
		}
	}
	return c, nil
}

// checkNames refuses a call whose names are longer than the API allows.
func checkNames(model, digest, label, salt string) error {
	for _, f := range []struct {
		name, value string
		low, high   int
	}{{"model", model, 1, contract.MaxIdentifier}, {"digest", digest, 0, 64}, {"label", label, 0, contract.MaxIdentifier}, {"salt", salt, 0, contract.MaxIdentifier}} {
		if n := len(f.value); n < f.low || n > f.high {
			return fmt.Errorf("call field %s has %d bytes; allowed: %d to %d", f.name, n, f.low, f.high)
		}
	}
	return nil
}

// triggersMax bounds the regular expressions that wake a grammar: templates have some.
const triggersMax = 64

// errMoved ends sequences that other nodes are to go on with.
var errMoved = errors.New(rpc.MovedStopping)

// engineFor finds the model of a call and loads it if need be.
func (dp *Dispatcher) engineFor(ctx context.Context, u *Handle, c call) (*runner.Model, error) {
	var err error
	if u.model, err = dp.runner.ResolveLocal(c.Model, c.Digest); err != nil {
		return nil, err
	}
	if err := dp.shortage(u.model, c.Request); err != nil {
		return nil, err
	}
	u.Require(max(c.Need, len(c.Request.Tokens)+len(c.Request.Generated)+1))
	return u.engine(ctx)
}

// serveLoad loads a model for another node, or unloads it.
func (dp *Dispatcher) serveLoad(ctx context.Context, s *xfer.Stream) error {
	var c loadCall
	if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
		return err
	}
	dp.env.Running.Add(1)
	defer dp.env.Running.Add(-1)
	m, err := dp.runner.ResolveLocal(c.Model, c.Digest)
	if err == nil {
		err = dp.loadHere(ctx, m, c.KeepAlive, c.Need)
	}
	return rpc.WriteJSON(s, rpc.Response{Accepted: err == nil, Refused: rpc.AsAPIError(c.Model, err)})
}

// loadCall asks another node to load a model, or with a KeepAlive of 0 to unload it.
type loadCall struct {
	Model     string         `json:"model"`
	Digest    string         `json:"digest,omitempty"`
	KeepAlive *time.Duration `json:"keep_alive,omitempty"`
	Need      int            `json:"need,omitempty"` // as in call
}

// serveEmbed makes embeddings for another node.
func (dp *Dispatcher) serveEmbed(ctx context.Context, s *xfer.Stream) error {
	return serveNumbers(ctx, dp, s, func(r *contract.EmbedRequest) string { return r.Model }, dp.embedHere)
}

// serveRerank ranks documents for another node.
func (dp *Dispatcher) serveRerank(ctx context.Context, s *xfer.Stream) error {
	return serveNumbers(ctx, dp, s, func(r *contract.RerankRequest) string { return r.Model }, dp.rerankHere)
}

// serveNumbers is the other side of spread.
func serveNumbers[Q, A any](ctx context.Context, dp *Dispatcher, s *xfer.Stream, model func(*Q) string, here func(context.Context, models.Model, *Q) (A, error)) error {
	var c numbersCall[Q]
	if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
		return err
	}
	dp.env.Running.Add(1)
	defer dp.env.Running.Add(-1)
	var a numbersAnswer[A]
	var result A
	m, err := dp.runner.ResolveLocal(model(&c.Request), c.Digest)
	if err == nil {
		result, err = despiteCrashes(ctx, dp, func() (A, error) { return here(ctx, m.Model, &c.Request) })
	}
	if err != nil {
		a.Refused = rpc.AsAPIError(model(&c.Request), err)
	} else {
		a.Result = &result
		dp.logServed("", m.Name)
	}
	return rpc.WriteJSON(s, a)
}

// numbersCall asks another node for numbers of whole texts.
type numbersCall[Q any] struct {
	Digest  string `json:"digest"` // of the model's file
	Request Q      `json:"request"`
}

// numbersAnswer is what came of it.
type numbersAnswer[A any] struct {
	Refused *contract.Error `json:"refused,omitempty"`
	Result  *A              `json:"result,omitempty"`
}

// ask sends one message to a node that has a model and reads one; if that node is
// gone, it asks the next. It skips this node.
func (dp *Dispatcher) ask(ctx context.Context, to reports.Target, service string, question, answer any, limit int) error {
	var lost error
	for exclude := []member.ID{member.ID(dp.env.ID)}; ; {
		p, err := dp.placeAwake(ctx, func() (Placement, error) {
			d, load, err := dp.fleet.Router.Place(to, "", nil, 0, 0, exclude, true)
			return Placement{node: d.Node, Reservations: []fleet.Reservation{load}}, err
		})
		if err != nil {
			return dp.named(cmp.Or(lost, err))
		}
		lost = dp.fleet.Sleepers.Call(ctx, p.node, service, question, answer, limit)
		dp.fleet.Router.Release(p.Reservations...)
		if lost == nil || ctx.Err() != nil {
			return lost
		}
		dp.fleet.Router.RecordRefusal(p.node, to, lost)
		exclude = append(exclude, p.node)
	}
}

// loadThere loads a model on a node that has it, or unloads it on all that have it.
func (dp *Dispatcher) loadThere(ctx context.Context, m reports.Target, keepAlive *time.Duration, need int) error {
	c, holders := loadCall{Model: m.Name, Digest: m.Digest, KeepAlive: keepAlive, Need: need}, dp.fleet.Holders(m)
	if keepAlive == nil || *keepAlive != 0 || !dp.othersServe(m) { // a sleeping node has nothing to unload
		var a rpc.Response
		if head, split := dp.head(m); split {
			return refusedOr(&a, dp.fleet.Sleepers.Call(ctx, head, serviceLoad, c, &a, rpc.ResponseMax))
		}
		return refusedOr(&a, dp.ask(ctx, m, serviceLoad, c, &a, rpc.ResponseMax))
	}
	var all errgroup.Group
	for _, node := range holders {
		all.Go(func() error {
			var a rpc.Response
			if err := rpc.Call(ctx, dp.mesh.Link, node, serviceLoad, c, &a, rpc.ResponseMax); err != nil {
				return rpc.LostOr(ctx, node, err)
			}
			return refusedOr(&a, nil)
		})
	}
	return all.Wait()
}

// refusedOr is err if there was no answer, else what the answer refuses.
func refusedOr(a *rpc.Response, err error) error {
	if err == nil && a.Refused != nil {
		return a.Refused
	}
	return err
}
