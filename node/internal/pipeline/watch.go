package pipeline

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
)

const (
	watchInterval = 200 * time.Millisecond
	// retryInterval separates two attempts at something that probes or loads on all nodes.
	retryInterval = 30 * time.Second
	// retryDoublings is how often that pause doubles while stages keep failing to load.
	retryDoublings = 4
)

// Run adapts pipelines to the cluster until the node stops. defaultTried is closed after the
// first attempt to load the default model.
func (p *Manager) Run(defaultTried <-chan struct{}) {
	if !p.enabled() {
		return
	}
	ctx := p.env.Stopping
	p.env.Go(func() {
		p.every(ctx, func() {
			p.retire()
			p.host.holdStages()
		})
	})
	p.env.Go(func() { p.standby.standBy(ctx) })
	select {
	case <-defaultTried:
	case <-ctx.Done():
		return
	}
	w := watcher{Manager: p, tried: map[string]attempt{}, reviewed: map[string][]scheduler.StageNode{}}
	p.every(ctx, func() {
		w.review(ctx)
		w.serveDefault(ctx)
		w.compete(ctx)
	})
}

func (p *Manager) every(ctx context.Context, do func()) {
	tick := p.env.Activity.NewTicker(watchInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			do()
		case <-ctx.Done():
			return
		}
	}
}

// retire unloads the pipelines that have to move, once their running requests have ended.
func (p *Manager) retire() {
	for _, l := range p.leading() {
		peers, why := p.peers(), ""
		for _, s := range l.description.Stages {
			if peers[member.ID(s.NodeID)].Member.State == member.Draining {
				why = s.Node + " is draining"
			}
		}
		if id, ok := elect(peers, l.model.Digest); ok && id != p.self() {
			why = p.fleet.Name(id) + " leads this model now"
			l.cancelLoad(p.ledBy(id, l.model))
		}
		if spec := runner.GenerateSpec(l.model); why != "" && p.runner.Serving(spec) != nil {
			p.runner.Pool.Discard(spec, why)
		}
	}
}

// holdStages extends the hold on a pipeline, which only its head knows, to this node's stages.
func (sh *stageHost) holdStages() {
	sh.manager.mu.Lock()
	stages := maps.Clone(sh.manager.mu.stages)
	sh.manager.mu.Unlock()
	if len(stages) == 0 {
		return
	}
	held := map[string]bool{}
	for _, memory := range sh.fleet.Memories() {
		for _, r := range memory.Residents {
			if r.Kind == scheduler.OccupantPipeline && (r.Held || r.Pinned) {
				held[r.Digest] = true
			}
		}
	}
	for stage, digest := range stages {
		stage.Keep(held[digest])
	}
}

// watcher starts the pipelines that become possible as nodes join.
type watcher struct {
	*Manager
	tried    map[string]attempt               // by model name
	reviewed map[string][]scheduler.StageNode // by digest, the nodes at the last review of a pipeline
	deferred bool                             // the default model waits for other nodes
	competed bool                             // compete has loaded it
}

type attempt struct {
	at    time.Time
	nodes int
}

// due allows one attempt per retryInterval, and one whenever a node has come or gone.
func (w *watcher) due(model string) bool { return w.dueAfter(model, retryInterval) }

func (w *watcher) dueAfter(model string, pause time.Duration) bool {
	now := attempt{time.Now(), len(candidates(w.peers()))}
	if last := w.tried[model]; last.nodes == now.nodes && time.Since(last.at) < pause {
		return false
	}
	w.tried[model] = now
	return true
}

// reloadPause separates two loads of a model that no request waits for. A load that fails on one
// node has already evicted models and read layers on the others.
func (w *watcher) reloadPause(m models.Model) time.Duration {
	f := w.file(m)
	f.mu.Lock()
	defer f.mu.Unlock()
	return retryInterval << min(max(f.failures-1, 0), retryDoublings)
}

// replan leaves out the nodes that failed in the last load. A peer that cannot write would
// otherwise have the model reloaded every retryInterval.
func (w *watcher) replan(ctx context.Context, m models.Model, need int) (stageplan.Layout, wire.Plan, error) {
	f := w.file(m)
	failed := map[member.ID]error{}
	f.mu.Lock()
	maps.Copy(failed, f.failed)
	f.mu.Unlock()
	return w.plan(ctx, m, need, failed)
}

// serveDefault makes a node ready whose default model had to wait for other nodes.
func (w *watcher) serveDefault(ctx context.Context) {
	if w.runner.Readiness.Ready() == nil {
		return
	}
	m, err := w.store.Resolve(w.runner.Readiness.OrDefault(""))
	if err != nil {
		return
	}
	offer := w.Offer(m)
	// A node that holds the model whole may have ended the offer before the first round.
	w.deferred = w.deferred || offer != nil || w.file(m).refused.Load()
	if !w.deferred {
		return
	}
	head, split := w.Head(reports.Target{Model: m, Local: true})
	switch d := w.Find(m.Digest); {
	case d != nil && d.State == "ready", w.sleeps(m), !split && d == nil: // or a node has joined that holds it whole
		w.runner.Readiness.SetReady(nil)
	case !split: // a request would load it whole, and evict this node's stage
		w.runner.Readiness.SetReady(fmt.Errorf("node %s is loading the pipeline of %s", d.Head, m.Name))
	case offer != nil && offer.Err != nil:
		w.runner.Readiness.SetReady(offer.Err)
	case head != w.self() && d == nil && w.peers()[head].Load.Ready:
		// The head has another default model, and loads this one for the first request.
		if w.due(m.Name) {
			l, _, err := w.replan(ctx, m, 0)
			if len(l.Stages) > 0 { // the error only names the head
				err = nil
			}
			w.runner.Readiness.SetReady(err)
		}
	case head != w.self():
		delete(w.tried, m.Name)
		w.runner.Readiness.SetReady(fmt.Errorf("node %s is loading the pipeline of %s", w.fleet.Name(head), m.Name))
	case w.dueAfter(m.Name, w.reloadPause(m)):
		w.runner.Readiness.SetReady(errors.New("the pipeline of " + m.Name + " is loading"))
		w.runner.Readiness.SetReady(w.runner.Preload(ctx, m, 0, runner.DefaultReason))
	}
}

// compete loads the default model's pipeline once, although another node serves the model whole.
// Placement would never prefer a pipeline that is neither loaded nor measured.
func (w *watcher) compete(ctx context.Context) {
	if w.competed || !w.due("") {
		return
	}
	m, err := w.store.Resolve(w.runner.Readiness.OrDefault(""))
	if err != nil {
		return
	}
	if offer := w.Offer(m); offer == nil || offer.Err != nil {
		return
	}
	if _, split := w.Head(reports.Target{Model: m, Local: true}); !split && w.takesRequests(m) {
		w.competed = true
		_ = w.runner.Preload(ctx, m, 0, runner.DefaultReason) // the runner logs a failure
	}
}
