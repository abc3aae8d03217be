package dispatch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/xfer"
)

// A sequence holds its engine and slot while another node prefills for it. The prefill node
// therefore declines instead of making it wait for something that may depend on it.
var (
	errPrefillCycle   = contract.Busy(http.StatusServiceUnavailable, time.Second, "this node has no free slot and is itself waiting for a remote prefill")
	errPrefillCrowded = contract.Busy(http.StatusServiceUnavailable, time.Second, "the model would have to wait for an engine that is in use")
)

// prefillEnginePoll is how often a prefill checks what it is waiting for.
const prefillEnginePoll = 50 * time.Millisecond

// engineForPrefill is engineFor for a remote prefill. It waits for the model to load, but
// not for other requests to release an engine, nor for slots that wait for other nodes.
func (dp *Dispatcher) engineForPrefill(ctx context.Context, u *Handle, c call) (*runner.Model, error) {
	loaded, err := dp.uncontendedEngine(ctx, u, c)
	if err != nil {
		return nil, err
	}
	waits, s := dp.transfers.AwaitedPrefills(), loaded.Engine.Stats()
	if waits > 0 && max(waits, s.Running+s.Queued) >= s.Slots {
		return nil, errPrefillCycle
	}
	return loaded, nil
}

// CheckPrefill returns why a remote prefill would be declined now, or nil. It is for tests.
func (dp *Dispatcher) CheckPrefill(ctx context.Context, model, digest string) error {
	u := &Handle{dispatcher: dp}
	defer u.Release(nil)
	_, err := dp.engineForPrefill(ctx, u, call{Model: model, Digest: digest})
	return err
}

func (dp *Dispatcher) uncontendedEngine(ctx context.Context, u *Handle, c call) (*runner.Model, error) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	m, err := dp.runner.ResolveLocal(c.Model, c.Digest)
	if err != nil {
		return nil, err
	}
	watcher.Go(func() {
		tick := time.NewTicker(prefillEnginePoll)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if dp.runner.Pool.Contended(m.Name) {
					cancel(errPrefillCrowded)
				}
			}
		}
	})
	return dp.engineFor(ctx, u, c)
}

// servePrefill computes a prompt. It ends with the stream.
func (dp *Dispatcher) servePrefill(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, rpc.RequestMax)
	if err != nil {
		return err
	}
	c, err := decodePrefill(data)
	if err != nil {
		return err
	}
	if dp.env.Stopping.Err() != nil {
		return rpc.WriteJSON(s, kvtransfer.PrefillResponse{Refused: rpc.MovedStopping, Outcome: xfer.PullRefused})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(dp.env.Requests, func() { cancel(errMoved) })()
	defer context.AfterFunc(dp.runner.Pool.UntilSuspended(), func() { cancel(errMoved) })() // the decode node computes the rest
	dp.prefills.Begin()
	defer dp.prefills.End()
	dp.env.Running.Touch()
	defer dp.env.Running.Touch()
	u := &Handle{dispatcher: dp}
	defer u.Release(nil)
	seq, blocks, err := dp.beginPrefill(ctx, u, c)
	if err != nil {
		return rpc.WriteJSON(s, kvtransfer.RefusedPrefill(err))
	}
	dp.logServed(c.Label, c.Model)
	defer dp.fleet.Router.Track(u.model, c.Ticket, seq.Done())()
	defer func() {
		blocks.SetAwaited(false)
		seq.Cancel()
		seq.Wait()
	}()
	if err := rpc.WriteJSON(s, kvtransfer.PrefillResponse{Accepted: true}); err != nil {
		return err
	}
	for err == nil {
		_, err = seq.Next(ctx)
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	if !kvcache.Internal(c.Label) {
		dp.workload.RecordPrefill(u.model.Name, seq.Result())
	}
	select {
	case <-blocks.Done(): // the export may lag behind the prefill
		return rpc.WriteJSON(s, kvtransfer.PrefillResponse{Done: true})
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// beginPrefill hands the prompt to the engine. What this node lacks it may fetch, but
// not have computed by a third.
func (dp *Dispatcher) beginPrefill(ctx context.Context, u *Handle, c kvtransfer.PrefillRequest) (*engine.Sequence, *kvcache.Sequence, error) {
	ctx = engine.WithClient(ctx, c.Salt, c.Priority)
	loaded, err := dp.engineForPrefill(ctx, u, call{Model: c.Model, Digest: c.Digest, Request: engine.Request{Tokens: c.Tokens, MaxTokens: 1}})
	if err != nil {
		return nil, nil, err
	}
	u.discount(max(0, 1-float64(len(c.Tokens))/capacity.TurnPrefill))
	kept, err := runner.AwaitPrefixCache(ctx, c.Model, loaded) // it may have been loaded this moment
	if err != nil {
		return nil, nil, err
	}
	if kept.Fingerprint != c.Fingerprint {
		return nil, nil, &xfer.PullError{Outcome: xfer.PullMismatch, Err: errors.New("compare --kv-type, --block, --ctx of long-context models, and versions")}
	}
	deliverable := dp.cache.Store.Capacity(kvcache.Retention(c.NoDiskCache)) / int64(kept.Shape.Bytes()) // older nodes ask for more
	r := engine.Request{Label: c.Label, Tokens: c.Tokens[:min(int64(len(c.Tokens))-1, deliverable)+1], MaxTokens: 1,
		Sampling: engine.Greedy(), Salt: c.Salt, Priority: c.Priority, NoDiskCache: c.NoDiskCache, ToolStep: c.ToolStep}
	r.Sampling.IgnoreEOS = true
	blocks := dp.transfers.OpenSequence(ctx, u.model, loaded, &r, false)
	blocks.SetAwaited(true)
	seq, err := loaded.Engine.Submit(ctx, r)
	return seq, blocks, err
}

func decodePrefill(data []byte) (kvtransfer.PrefillRequest, error) {
	var c kvtransfer.PrefillRequest
	if err := json.Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("invalid JSON in prefill call: %w", err)
	}
	if len(c.Tokens) < 1 {
		return c, errors.New("prefill call has no tokens")
	}
	return c, checkNames(c.Model, c.Digest, c.Label, c.Salt)
}
