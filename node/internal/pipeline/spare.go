package pipeline

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/library"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/slice"
	"tandem/scheduler"
)

// aheadRetry separates two attempts to fetch the layers of one plan in advance.
const aheadRetry = time.Hour

var errClusterBusy = errors.New("the cluster has other work")

// standby fetches the layers that this node would run as a spare.
type standby struct {
	manager *Manager
	env     *proc.Env
	fleet   *fleet.Fleet
	library *library.Library
	runner  *runner.Runner
}

// successors returns the remaining nodes of a pipeline that ends because one of its nodes is leaving
// or its head changes; nil if it is just unloaded.
func (p *Manager) successors(digest string, stages []scheduler.Stage) (remaining []member.ID) {
	peers := p.peers()
	for _, s := range stages {
		if peer, connected := peers[s.Node]; connected && peer.Member.Serves() {
			remaining = append(remaining, s.Node)
		}
	}
	if head, found := elect(peers, digest); len(remaining) == len(stages) && (!found || head == p.self()) {
		return nil
	}
	return remaining
}

// standBy fetches layers in advance whenever the cluster comes to rest. It has no timer.
func (sb *standby) standBy(ctx context.Context) {
	tried := map[string]time.Time{}
	for {
		state := sb.env.Activity.State()
		if state.Resting {
			sb.fetchAhead(ctx, tried)
		}
		select {
		case <-state.Changed:
		case <-ctx.Done():
			return
		}
	}
}

// fetchAhead serves the pipelines whose first spare this node is, except those in tried.
func (sb *standby) fetchAhead(ctx context.Context, tried map[string]time.Time) {
	maps.DeleteFunc(tried, func(_ string, at time.Time) bool { return !at.IsZero() && time.Since(at) > aheadRetry })
	running := map[string]bool{}
	for head, peer := range sb.manager.peers() {
		if peer.Load.Stages == nil {
			continue
		}
		for digest, d := range peer.Load.Stages.Heads {
			key := digest + d.Header()
			running[key] = true
			if _, done := tried[key]; done || !sb.isSpare(head, digest, d) {
				continue
			}
			switch err := sb.whileSpare(ctx, head, digest, d); {
			case err == nil:
				tried[key] = time.Time{} // for as long as the pipeline runs
			case ctx.Err() == nil && !errors.Is(err, errClusterBusy):
				tried[key] = time.Now()
				sb.env.Log.Info("not all layers were fetched in advance", "model", d.Model, "reason", err)
			}
		}
	}
	maps.DeleteFunc(tried, func(key string, at time.Time) bool { return at.IsZero() && !running[key] })
}

// isSpare reports whether this node would replace a stage of d, and needs other nodes for its layers.
func (sb *standby) isSpare(head member.ID, digest string, d *contract.Pipeline) bool {
	if _, local := sb.runner.ByDigest(digest); local || d == nil || sb.env.Config.ReplicaDisk == 0 {
		return false
	}
	peers := sb.manager.peers()
	if r := peers[head].Load.Stages; r == nil || r.Heads[digest].Header() != d.Header() || r.Heads[digest] == nil || r.Heads[digest].State != "ready" {
		return false
	}
	var stages []scheduler.Stage
	for _, s := range d.Stages {
		stages = append(stages, scheduler.Stage{Node: member.ID(s.NodeID)})
	}
	spares := stageplan.Spares(stages, candidates(peers))
	return len(spares) > 0 && spares[0].ID == sb.manager.self()
}

// hasRequests reports whether any node serves or loads a model.
func (sb *standby) hasRequests() bool {
	return sb.env.Running.Load() > 0 || slices.ContainsFunc(slices.Collect(maps.Values(sb.manager.peers())), func(peer fleet.Peer) bool {
		return slices.ContainsFunc(peer.Load.Models, func(l reports.ModelLoad) bool { return l.Loading || l.Running+l.Queued > 0 })
	})
}

// whileSpare runs fetchStages until a request needs the network, or the pipeline changes.
func (sb *standby) whileSpare(ctx context.Context, head member.ID, digest string, d *contract.Pipeline) error {
	defer sb.env.Activity.Hold()()
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() {
		sb.manager.every(ctx, func() {
			if sb.hasRequests() || !sb.isSpare(head, digest, d) {
				cancel(errClusterBusy)
			}
		})
	})
	err := sb.fetchStages(ctx, head, digest)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// fetchStages stores the slices of those stages of a head's plan that this node could take over.
func (sb *standby) fetchStages(ctx context.Context, head member.ID, digest string) error {
	listings := sb.fleet.Catalog.Listings(func(l catalog.Listing) bool { return l.Digest == digest })
	if len(listings) == 0 {
		return models.ErrNotFound
	}
	target, _, err := sb.manager.host.describe(ctx, wire.Model{Name: listings[0].Name, Digest: digest, Size: listings[0].Size, Sparse: true})
	if err != nil {
		return err
	}
	if _, err := sb.runner.Drivers.DriverFor(models.Model{Name: target.Name, Info: target.Info}); err != nil {
		return err
	}
	answer, err := sb.manager.probe(ctx, head, target.Model, false)
	if err != nil {
		return err
	}
	if answer.Previous.Sparse && !sb.manager.cutsGraphs() {
		return errNoGraph
	}
	var parts []slice.Part
	plan, c := answer.Previous, sb.manager.capacity()
	for i, s := range plan.Stages {
		// If the only node with the file is lost, the model has no head.
		replaceable := slices.ContainsFunc(listings, func(l catalog.Listing) bool { return l.Holder.ID != s.Node })
		if replaceable && s.Bytes <= c.host+c.gpu {
			parts = append(parts, slice.Part{From: s.From, To: s.To, Rank: RankIn(plan.Mode, plan.Stages, i), Sparse: plan.Sparse})
		}
	}
	return sb.library.Copier.SliceAhead(ctx, target, parts)
}
