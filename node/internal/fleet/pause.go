package fleet

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/kvstore/block"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// ServiceAwaitBlocks answers once a node's index lists some blocks of the caller. Older nodes
// refuse it, and may recompute the last blocks of a sequence that they take over.
const ServiceAwaitBlocks = "await-blocks"

const (
	awaitBlocksTime  = 2 * time.Second
	awaitBlocksBytes = 16 << 10 // of a call
)

// paused reports whether both gossip and the node's report say that it is paused.
func (v *view) paused() bool { return v.member.State == member.Draining && v.load.Paused != "" }

// HasPausedStage reports whether a node of a pipeline is paused.
func (fl *Fleet) HasPausedStage(p *contract.Pipeline) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return slices.ContainsFunc(p.Stages, func(s contract.Stage) bool {
		v := fl.mu.views[member.ID(s.NodeID)]
		return v != nil && v.paused()
	})
}

// PublishBlocks reports newly cached blocks, and waits until the peers that serve a model know
// of them. Whichever continues a sequence then fetches its KV instead of recomputing it.
func (fl *Fleet) PublishBlocks(ctx context.Context, m reports.Target, ids []block.ID) {
	if len(ids) == 0 {
		return
	}
	fl.ReportNow()
	var calls sync.WaitGroup
	defer calls.Wait()
	for _, peer := range fl.Holders(m) {
		calls.Go(func() {
			_ = rpc.Call(ctx, fl.mesh.Link, peer, ServiceAwaitBlocks, ids, new(bool), awaitBlocksBytes) // a failure costs only recomputation
		})
	}
}

// ServeAwaitBlocks handles ServiceAwaitBlocks.
func (fl *Fleet) ServeAwaitBlocks(ctx context.Context, s *xfer.Stream) error {
	ctx, cancel := context.WithTimeout(ctx, awaitBlocksTime)
	defer cancel()
	defer context.AfterFunc(ctx, func() { s.Cancel("the blocks were not reported in time") })()
	var ids []block.ID
	if err := rpc.ReadJSON(s, awaitBlocksBytes, &ids); err != nil {
		return err
	}
	for !fl.heldByPeers(ids) {
		select {
		case <-time.After(viewSyncPoll):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return rpc.WriteJSON(s, true)
}

func (fl *Fleet) heldByPeers(ids []block.ID) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return !slices.ContainsFunc(ids, func(id block.ID) bool { return !fl.mu.index.HeldBeside(member.ID(fl.env.ID), id) })
}

// OnlyPaused returns the refusal for a model if the only peers that have it are paused, or nil.
func (fl *Fleet) OnlyPaused(m reports.Target) (refusal error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(fl.mu.views)) {
		switch v := fl.mu.views[id]; {
		case v.model(m, false) == nil || !presence.Of(v.member.State).ListsModels:
		case !v.paused():
			return nil
		case refusal == nil:
			refusal = &rpc.PausedError{Node: v.member.Name, Detail: v.load.Paused}
		}
	}
	return refusal
}

// CanPin tells whether a block that is not here can be pinned, as another node has it,
// or unpinned, as the nodes have agreed on its pin.
func (fl *Fleet) CanPin(b block.ID, pinned bool) bool {
	if !fl.mesh.IsOpen() {
		return false
	}
	if !pinned {
		return slices.Contains(fl.mesh.Quorum.State().Pins, b.String())
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.mu.index.HeldBeside(member.ID(fl.env.ID), b)
}
