package dispatch

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

const (
	// handoverPoll is how often a sequence looks for a paused stage, or for a node that can take it.
	handoverPoll = 250 * time.Millisecond
	// handoverTime bounds the wait until peers know the last blocks of a sequence.
	handoverTime = 5 * time.Second
)

type stayKey struct{}

// staying marks a sequence that was handed over in vain, and so finishes on its paused node.
func staying(ctx context.Context) context.Context {
	return engine.Continuing(context.WithValue(ctx, stayKey{}, true))
}

func stays(ctx context.Context) bool { return ctx.Value(stayKey{}) != nil }

// continuing lets a response that has begun use the engine of a paused node.
func continuing(ctx context.Context, r engine.Request) context.Context {
	if len(r.Generated) > 0 {
		return engine.Continuing(ctx)
	}
	return ctx
}

// movable is a sequence that ends with engine.ErrHandedOver if its node pauses and another can
// continue it. By then the peers know its blocks.
type movable struct {
	*engine.Sequence
	dispatcher *Dispatcher
	model      reports.Target
	request    engine.Request
	read       atomic.Int64 // tokens
	watcher    sync.WaitGroup
	untrack    func()

	loaded *runner.Model
	blocks *kvcache.Sequence // nil: none
}

// Saved implements answer.
func (s *movable) Saved() contract.Savings {
	saved := s.dispatcher.transfers.Savings(s.model, s.loaded, s.blocks, s.Result())
	saved.Add(kvtransfer.SharedSavings(s.request.Helper))
	return saved
}

// makeMovable watches a sequence until it ends. pipeline is nil unless the model is split.
func (dp *Dispatcher) makeMovable(ctx context.Context, seq *engine.Sequence, m reports.Target, r engine.Request, ticket uint64, pipeline *contract.Pipeline) *movable {
	s := &movable{Sequence: seq, dispatcher: dp, model: m, request: r, untrack: dp.fleet.Router.Track(m, ticket, seq.Done())}
	if !stays(ctx) {
		s.watcher.Go(func() { s.watch(pipeline) })
	}
	return s
}

func (s *movable) watch(pipeline *contract.Pipeline) {
	pool := s.dispatcher.runner.Pool
	for {
		if pipeline == nil {
			select {
			case <-pool.UntilSuspended().Done():
			case <-s.Done():
				return
			}
		}
		if (pipeline == nil || s.dispatcher.fleet.HasPausedStage(pipeline)) && s.canMove() {
			if pipeline != nil { // or the sequence could return to it
				pool.Discard(runner.GenerateSpec(s.model.Model), "one of its nodes is paused")
			}
			s.HandOver()
			return
		}
		select {
		case <-time.After(handoverPoll):
		case <-s.Done():
			return
		}
	}
}

// canMove reports whether the nodes that are not paused could continue the sequence.
func (s *movable) canMove() bool {
	dp, r := s.dispatcher, s.request
	length := len(r.Tokens) + len(r.Generated) + int(s.read.Load())
	if _, split := dp.head(s.model); split {
		offer := dp.runner.Splitter.Offer(s.model.Model)
		return offer != nil && offer.Err == nil && length < offer.Limit
	}
	if !dp.othersServe(s.model) {
		return dp.runner.Pool.Suspended() == nil && dp.runner.Layouts.Fits(s.model.Model) // a stage has paused, and this node can do without
	}
	u := &Handle{dispatcher: dp, model: s.model, Requires: requires(r), need: length + 1}
	place, err := dp.place(u, r.Salt, slices.Concat(r.Tokens, r.Generated), r.MaxTokens, []member.ID{member.ID(dp.env.ID)}, true)
	dp.fleet.Router.Release(place.Reservations...)
	return err == nil
}

// Next implements answer.
func (s *movable) Next(ctx context.Context) (engine.Output, error) {
	out, err := s.Sequence.Next(ctx)
	if err == nil {
		s.read.Add(1)
	} else if blocks, cached := s.request.Blocks.(*kvcache.Sequence); cached && errors.Is(err, engine.ErrHandedOver) {
		ctx, cancel := context.WithTimeout(ctx, handoverTime)
		defer cancel()
		s.dispatcher.fleet.PublishBlocks(ctx, s.model, blocks.LastStored(ctx))
	}
	return out, err
}

// Wait implements answer.
func (s *movable) Wait() {
	s.Sequence.Wait()
	s.untrack()
	s.watcher.Wait()
}

// takeBack continues a response on the paused node that handed it over, or on a pipeline with
// paused nodes.
func (r *relay) takeBack(ctx context.Context) bool {
	place := r.place
	if head, split := r.dispatcher.head(r.use.model); split {
		place, _ = r.dispatcher.placeOnHead(r.use.model, head, nil) // it fails only for an excluded node
	}
	next, err := r.dispatcher.begin(staying(ctx), &place, r.use, r.request)
	if err == nil {
		r.continueOn(place, next)
	}
	return err == nil
}

// handedOver is the loss of a node that has paused.
func handedOver(node member.ID) *rpc.LostError {
	return &rpc.LostError{Node: node, Err: engine.ErrHandedOver}
}
