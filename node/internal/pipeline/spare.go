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
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/reports"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/slice"
	"tandem/scheduler"
)

// aheadRetry separates two attempts to fetch the layers of one plan in advance.
const aheadRetry = time.Hour

var errClusterBusy = errors.New("the cluster has other work")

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
func (p *Manager) standBy(ctx context.Context) {
	tried := map[string]time.Time{}
	for {
		state := p.env.Activity.State()
		if state.Resting {
			p.fetchAhead(ctx, tried)
		}
		select {
		case <-state.Changed:
		case <-ctx.Done():
			return
		}
	}
}

// fetchAhead serves the pipelines whose first spare this node is, except those in tried.
func (p *Manager) fetchAhead(ctx context.Context, tried map[string]time.Time) {
	maps.DeleteFunc(tried, func(_ string, at time.Time) bool { return !at.IsZero() && time.Since(at) > aheadRetry })
	running := map[string]bool{}
	for head, peer := range p.peers() {
		if peer.Load.Stages == nil {
			continue
		}
		for digest, d := range peer.Load.Stages.Heads {
			key := digest + d.Header()
			running[key] = true
			if _, done := tried[key]; done || !p.isSpare(head, digest, d) {
				continue
			}
			switch err := p.whileSpare(ctx, head, digest, d); {
			case err == nil:
				tried[key] = time.Time{} // for as long as the pipeline runs
			case ctx.Err() == nil && !errors.Is(err, errClusterBusy):
				tried[key] = time.Now()
				p.env.Log.Info("not all layers were fetched in advance", "model", d.Model, "reason", err)
			}
		}
	}
	maps.DeleteFunc(tried, func(key string, at time.Time) bool { return at.IsZero() && !running[key] })
}

// isSpare reports whether this node would replace a stage of d, and needs other nodes for its layers.
func (p *Manager) isSpare(head member.ID, digest string, d *contract.Pipeline) bool {
	if _, local := p.runner.ByDigest(digest); local || d == nil || p.env.Config.ReplicaDisk == 0 {
		return false
	}
	peers := p.peers()
	if r := peers[head].Load.Stages; r == nil || r.Heads[digest].Header() != d.Header() || r.Heads[digest] == nil || r.Heads[digest].State != "ready" {
		return false
	}
	var stages []scheduler.Stage
	for _, s := range d.Stages {
		stages = append(stages, scheduler.Stage{Node: member.ID(s.NodeID)})
	}
	spares := stageplan.Spares(stages, candidates(peers))
	return len(spares) > 0 && spares[0].ID == p.self()
}

// hasRequests reports whether any node serves or loads a model.
func (p *Manager) hasRequests() bool {
	return p.env.Running.Load() > 0 || slices.ContainsFunc(slices.Collect(maps.Values(p.peers())), func(peer fleet.Peer) bool {
		return slices.ContainsFunc(peer.Load.Models, func(l reports.ModelLoad) bool { return l.Loading || l.Running+l.Queued > 0 })
	})
}

// whileSpare runs fetchStages until a request needs the network, or the pipeline changes.
func (p *Manager) whileSpare(ctx context.Context, head member.ID, digest string, d *contract.Pipeline) error {
	defer p.env.Activity.Hold()()
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() {
		p.every(ctx, func() {
			if p.hasRequests() || !p.isSpare(head, digest, d) {
				cancel(errClusterBusy)
			}
		})
	})
	err := p.fetchStages(ctx, head, digest)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// fetchStages stores the slices of those stages of a head's plan that this node could take over.
func (p *Manager) fetchStages(ctx context.Context, head member.ID, digest string) error {
	listings := p.fleet.Catalog.Listings(func(l catalog.Listing) bool { return l.Digest == digest })
	if len(listings) == 0 {
		return models.ErrNotFound
	}
	target, _, err := p.describe(ctx, wire.Model{Name: listings[0].Name, Digest: digest, Size: listings[0].Size})
	if err != nil {
		return err
	}
	if _, err := p.runner.DriverFor(models.Model{Name: target.Name, Info: target.Info}); err != nil {
		return err
	}
	answer, err := p.probe(ctx, head, target.Model)
	if err != nil {
		return err
	}
	var parts []slice.Part
	plan, c := answer.Previous, p.capacity()
	for i, s := range plan.Stages {
		// If the only node with the file is lost, the model has no head.
		replaceable := slices.ContainsFunc(listings, func(l catalog.Listing) bool { return l.Holder.ID != s.Node })
		if replaceable && s.Bytes <= c.host+c.gpu {
			parts = append(parts, slice.Part{From: s.From, To: s.To, Rank: RankIn(plan.Mode, plan.Stages, i)})
		}
	}
	return p.library.SliceAhead(ctx, target, parts)
}
