package dispatch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"tandem/internal/story"
	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/scheduler"
	"tandem/xfer"
)

// sharePatience is how long a helper waits for the decode node to take a piece.
const sharePatience = 2 * time.Minute

// serveShare takes the helper's part in a shared prefill. Like a background prefill, it loads
// nothing, and any other work of this node ends it.
func (dp *Dispatcher) serveShare(ctx context.Context, s *xfer.Stream) error {
	var c kvtransfer.ShareRequest
	if err := s.SetDeadline(time.Now().Add(sharePatience)); err != nil {
		return err
	}
	if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
		return err
	}
	if err := errors.Join(checkNames(c.Model, c.Digest, "", c.Salt), s.SetReadDeadline(time.Time{})); err != nil {
		return err
	}
	defer dp.env.Activity.Hold()()
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(dp.env.Stopping, stop)()
	m, err := dp.runner.ResolveLocal(c.Model, c.Digest)
	if err != nil {
		return rpc.WriteJSON(s, kvtransfer.RefusedPrefill(err))
	}
	lease := dp.borrowForShare(ctx, m, stop)
	if lease == nil {
		return rpc.WriteJSON(s, kvtransfer.RefusedPrefill(dp.whyNoHelp(m)))
	}
	dp.helping.Add(1)
	defer dp.helping.Add(-1)
	front, err := dp.beginShare(ctx, m, dp.runner.Loaded(lease.Engine()), c)
	if err != nil {
		lease.Release(nil)
		return rpc.WriteJSON(s, kvtransfer.RefusedPrefill(dp.helperError(ctx, m, err)))
	}
	dp.logServed("", c.Model)
	watchers.Go(func() { // the engine must not wait for the link
		front.Wait()
		lease.Renew()
		lease.Release(nil)
	})
	watchers.Go(func() {
		_, _ = s.Read(make([]byte, 1)) // any outcome means that no more is wanted
		stop()
	})
	return errors.Join(dp.sendPieces(ctx, m, s, front), s.SetReadDeadline(time.Now().Add(sharePatience)))
}

// borrowForShare returns nil unless the node is idle, or soon will be: its last request has just ended,
// or it only does background work. An ordinary lease recalls a spot check, and HelpWanted ends a self-benchmark.
func (dp *Dispatcher) borrowForShare(ctx context.Context, m reports.Target, recall func()) *engine.Lease {
	const polls = 20
	dp.runner.HelpWanted.Add(1)
	defer dp.runner.HelpWanted.Add(-1)
	pool, spec := dp.runner.Pool, runner.GenerateSpec(m.Model)
	busy := func(l engine.LoadedModel) bool { return l.Stats.Running+l.Stats.Queued > 0 }
	for i := 0; ; i++ {
		lease := pool.BorrowIdle(spec, recall)
		if _, loaded := pool.Find(spec); lease != nil || !loaded || i == polls || dp.helping.Load() > 0 || slices.ContainsFunc(pool.Loaded(), busy) {
			return lease
		}
		if i == 0 && pool.Borrowed() {
			u := &Handle{dispatcher: dp}
			_, err := dp.uncontendedEngine(ctx, u, call{Model: m.Name, Digest: m.Digest})
			u.Release(nil)
			if err != nil {
				return nil
			}
		}
		<-time.After(2 * engine.IdleAfter / polls)
	}
}

// beginShare hands an order to the engine. What precedes it, this node restores or fetches as usual.
func (dp *Dispatcher) beginShare(ctx context.Context, m reports.Target, loaded *runner.Model, c kvtransfer.ShareRequest) (*engine.Front, error) {
	switch kept := loaded.Cache.Load(); {
	case dp.fleet.Router.Disagg() == scheduler.DisaggNever:
		return nil, errors.New("it runs with --disagg never")
	case kept == nil || kept.Fingerprint != c.Fingerprint || loaded.Engine.Info().Engine != c.Build:
		return nil, &xfer.PullError{Outcome: xfer.PullMismatch, Err: errors.New("compare --engine, --kv-type, --block, and versions")}
	case c.From < 0 || c.From >= len(c.Tokens):
		return nil, fmt.Errorf("from is %d; allowed are 0 to %d", c.From, len(c.Tokens)-1)
	}
	r := engine.Request{Label: kvcache.BackgroundLabel, Tokens: c.Tokens[:c.From+1], Salt: c.Salt, NoDiskCache: c.NoDiskCache, Background: true}
	dp.transfers.OpenSequence(ctx, m, loaded, &r, false)
	return loaded.Engine.Help(ctx, r, c.Order)
}

func (dp *Dispatcher) sendPieces(ctx context.Context, m reports.Target, s *xfer.Stream, front *engine.Front) error {
	for {
		dp.env.Running.Touch()
		p, ended := front.Next()
		if errors.Is(ended, io.EOF) {
			return nil
		}
		if err := s.SetWriteDeadline(time.Now().Add(sharePatience)); err != nil {
			return err
		}
		if ended != nil {
			return rpc.WriteJSON(s, kvtransfer.RefusedPrefill(dp.helperError(ctx, m, ended)))
		}
		if err := kvtransfer.WritePiece(s, p); err != nil {
			return err
		}
	}
}

// helperError tells giving way from a failure, after which a helper is not asked for a while.
func (dp *Dispatcher) helperError(ctx context.Context, m reports.Target, err error) error {
	if ctx.Err() != nil || errors.Is(err, engine.ErrGaveWay) {
		return dp.whyNoHelp(m)
	}
	return err
}

// whyNoHelp explains why this node gives way. The outcome is always "busy", which counts as no failure.
func (dp *Dispatcher) whyNoHelp(m reports.Target) error {
	why := "the helper has other work"
	spec, _ := dp.runner.Pool.Find(runner.GenerateSpec(m.Model))
	stays := func(l engine.LoadedModel) bool { return l.Spec == spec && !l.Draining }
	switch {
	case dp.env.Stopping.Err() != nil:
		why = story.HelperStopped
	case dp.runner.Pool.Suspended() != nil:
		why = story.HelperPaused
	case !slices.ContainsFunc(dp.runner.Pool.Loaded(), stays): // an unload first ends the help
		why = story.HelperUnloaded
	}
	return &xfer.PullError{Outcome: xfer.PullBusy, Err: errors.New(why)}
}
