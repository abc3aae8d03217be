package dispatch

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/logfile"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/library"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/xfer"
)

// serviceBackground is unknown to older nodes, so they cannot take its calls for requests.
const serviceBackground = "prefill/background"

// prefetchReason is the reason for a load that loadForPrefetch begins.
const prefetchReason = "a conversation is about to move here"

// errNotIdle declines or interrupts a background prefill, which may be tried again.
var errNotIdle = errors.New("the node is not idle")

// Background prefills the next turns of conversations on idle nodes.
type Background struct {
	env       *proc.Env
	mesh      *mesh.Mesh
	fleet     *fleet.Fleet
	library   *library.Library
	runner    *runner.Runner
	transfers *kvtransfer.Transfers

	turns       nextTurns
	prefetching sync.Map // the ids of the nodes with a prefetch under way
}

// prefillInBackground has a node put the tokens of c.Request into its prefix cache.
func (bg *Background) prefillInBackground(ctx context.Context, node member.ID, m reports.Target, c call) error {
	if string(node) == bg.env.ID {
		return bg.backgroundHere(ctx, m, c)
	}
	c.Model = m.Name
	c.Digest = m.Digest
	var a rpc.Response
	switch err := rpc.Call(ctx, bg.mesh.Link, node, serviceBackground, c, &a, rpc.ResponseMax); {
	case err != nil || a.Moved != "":
		return errNotIdle
	case a.Failed != "":
		return errors.New(a.Failed)
	}
	return nil
}

// prefetch has an idle node cache a prompt that was just prefilled, so that a later turn of its
// conversation can move there without waiting for the model or the KV. It returns at once. There is one
// attempt, since the next turn asks again.
func (bg *Background) prefetch(node member.ID, m reports.Target, r engine.Request) {
	if node == "" || r.NoReuse || string(node) != bg.env.ID && !bg.fleet.Router.TakesBackground(node) {
		return
	}
	if _, underWay := bg.prefetching.LoadOrStore(node, true); underWay {
		return
	}
	prompt := engine.Request{Label: kvcache.BackgroundLabel, Tokens: r.Tokens, Media: r.Media, Salt: r.Salt, NoDiskCache: r.NoDiskCache}
	bg.env.Go(func() {
		defer bg.prefetching.Delete(node)
		ctx, cancel := context.WithTimeout(bg.env.Stopping, nextTurnTime)
		defer cancel()
		if err := bg.prefillInBackground(ctx, node, m, call{Request: prompt, Load: true}); err != nil && ctx.Err() == nil {
			bg.env.Log.Debug("prefetch was given up", "id", r.Label, "error", logfile.RedactWarning(err.Error()))
		}
	})
}

// serveBackground runs a background prefill for another node. It ends with the stream.
func (bg *Background) serveBackground(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, rpc.RequestMax)
	if err != nil {
		return err
	}
	c, err := decodeCall(data)
	if err != nil {
		return err
	}
	m, err := bg.runner.ResolveLocal(c.Model, c.Digest)
	if err == nil {
		err = bg.backgroundHere(ctx, m, c)
	}
	a := rpc.Response{Accepted: err == nil}
	if errors.Is(err, errNotIdle) {
		a.Moved = err.Error()
	} else if err != nil {
		a.Failed = err.Error()
	}
	return rpc.WriteJSON(s, a)
}

// loadForPrefetch loads a model that is not loaded, into memory that is free or unused. It returns once the node counts as idle again.
func (bg *Background) loadForPrefetch(ctx context.Context, m reports.Target, tokens int) error {
	if _, loaded := bg.runner.Pool.Find(runner.GenerateSpec(m.Model)); loaded || bg.env.Config.KeepAlive == 0 {
		return nil
	}
	if err := bg.runner.MoveHere(ctx, m.Model, runner.ContextNeed(tokens, 0, 0), prefetchReason); err != nil {
		return err
	}
	// The load counts as one use. Otherwise the prefetches of two models would evict each other.
	lease, err := bg.runner.Pool.Acquire(ctx, runner.GenerateSpec(m.Model))
	if err != nil {
		return err
	}
	lease.Release(nil)
	select {
	case <-time.After(engine.IdleAfter):
		return nil
	case <-ctx.Done():
		return errNotIdle
	}
}

// backgroundHere prefills for as long as this node is idle. It is no request: the prefill adds no demand,
// and neither a drain nor an unload waits for it.
func (bg *Background) backgroundHere(ctx context.Context, m reports.Target, c call) error {
	r := c.Request
	ctx, recall := context.WithCancel(ctx)
	defer recall()
	defer context.AfterFunc(bg.env.Stopping, recall)()
	if bg.env.Config.BackgroundPrefill == "off" {
		return errNotIdle
	}
	if c.Load {
		if err := bg.loadForPrefetch(ctx, m, len(r.Tokens)); err != nil {
			return err
		}
	}
	lease := bg.runner.Pool.BorrowIdle(runner.GenerateSpec(m.Model), recall)
	if lease == nil {
		return errNotIdle
	}
	defer lease.Release(nil)
	loaded := bg.runner.Loaded(lease.Engine())
	r = engine.Request{Label: kvcache.BackgroundLabel, Tokens: r.Tokens, Media: r.Media, Branches: r.Branches, Salt: r.Salt, NoDiskCache: r.NoDiskCache,
		MaxTokens: 1, Sampling: engine.Greedy(), Background: true, Keep: true, ToolStep: true} // like a tool step, it supersedes no checkpoint of a user's message
	var cached int
	if loaded.Pipeline == nil {
		if blocks := bg.transfers.OpenSequence(ctx, m, loaded, &r, false); blocks != nil {
			cached, _ = blocks.Cached() // r.Kept includes what is still to be fetched
		}
	} else if slices.ContainsFunc(loaded.Pipeline.Describe().Stages, bg.refusesBackground) {
		return errors.New("a stage of the pipeline runs no background prefill")
	} else {
		loaded.Pipeline.AttachBackground(&r, recall)
		cached = r.Kept
	}
	if r.Blocks != nil && len(r.Tokens)-cached <= slackBlocks*r.Blocks.Size() {
		r.Blocks.Close()
		return nil
	}
	seq, err := loaded.Engine.Submit(ctx, r)
	for err == nil {
		_, err = seq.Next(ctx)
	}
	done := event.BackgroundPrefilled{Model: m.Name, Outcome: "failed"}
	switch {
	case errors.Is(err, io.EOF):
		done.Outcome, err = "complete", nil
	case ctx.Err() != nil, errors.Is(err, engine.ErrGaveWay), errors.Is(err, engine.ErrClosed):
		done.Outcome, err = "yielded", errNotIdle
	}
	if seq != nil {
		done.Tokens = seq.Result().KeptTokens
		bg.env.Events.Emit(done)
		bg.fleet.AnnounceBlocks()
	}
	return err
}

func (bg *Background) refusesBackground(s contract.Stage) bool {
	return s.NodeID != bg.env.ID && !bg.fleet.Router.TakesBackground(member.ID(s.NodeID))
}
