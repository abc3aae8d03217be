package pipeline

import (
	"context"
	"slices"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
)

// leastGain is the share of the wait that another split must save, since speeds are not known any better.
const leastGain = 1 - 1/capacity.SpeedMargin

// review plans each loaded model again, and reloads it if another split pays.
func (w *watcher) review(ctx context.Context) {
	for _, loaded := range w.runner.Pool.Loaded() {
		running := w.runner.Serving(loaded.Spec)
		if running == nil || loaded.Spec.Embeddings || w.fleet.Others() == 0 || !w.due("review "+loaded.Spec.Model) {
			continue
		}
		m, err := w.store.Resolve(loaded.Spec.Model)
		if err != nil || m.Digest == "" {
			continue
		}
		if running.Pipeline == nil {
			w.reviewWhole(ctx, m, loaded.Spec)
		} else {
			w.reviewSplit(ctx, m, loaded.Spec)
		}
	}
}

// reviewWhole looks for a split of a model that runs on this node alone.
func (w *watcher) reviewWhole(ctx context.Context, m models.Model, spec engine.Spec) {
	f := w.file(m)
	f.mu.Lock()
	need := max(f.unsplit, w.runner.Layouts.RecentNeed(m))
	f.mu.Unlock()
	if !w.runner.Layouts.Fits(m) {
		return
	}
	long := w.runner.Layouts.Served(m) && need > w.runner.Layouts.LocalOffer(m).Usual()
	mayPipeline := w.Offer(m) != nil || long && w.Extends(m, need)
	if !mayPipeline && !w.mayGroup(m) {
		if w.runner.Layouts.Served(m) {
			w.pays(m, 0, stageplan.Layout{})
		}
		return
	}
	l, plan, err := w.replan(ctx, m, need)
	var gain float64
	if len(l.Stages) > 1 && (mayPipeline || plan.Mode.IsGroup()) {
		gain = max(l.Gain, leastGain)
	}
	if !w.pays(m, gain, l) {
		return
	}
	if plan.Mode.IsGroup() {
		w.history.recordPlan(plan)
	}
	w.runner.Pool.Discard(spec, "several nodes are faster: "+l.Reason)
	if err == nil { // otherwise another node leads it
		_ = w.runner.Preload(ctx, m, need, "several nodes are faster") // the runner logs a failure
	}
}

// reviewSplit looks for a better plan of a pipeline that this node leads.
func (w *watcher) reviewSplit(ctx context.Context, m models.Model, spec engine.Spec) {
	all := w.leading()
	i := slices.IndexFunc(all, func(l led) bool { return l.model.Digest == m.Digest })
	if i < 0 {
		return
	}
	running := all[i].layout

	// A plan probes all nodes. Only that shows GPU memory which another program has freed.
	if slices.Equal(candidates(w.peers()), w.reviewed[m.Digest]) && !w.runner.Layouts.Served(m) && running.Offloaded() == 0 {
		return
	}
	need := w.runner.Layouts.RecentNeed(m)
	l, _, err := w.replan(ctx, m, need)
	var gain float64
	if err == nil && l.Context >= min(need, running.Context) && !sameStages(l.Stages, running.Stages) {
		gain = l.GainOver(running)
	}
	if gain < leastGain {
		gain = 0
	}
	if w.pays(m, gain, l) {
		w.runner.Pool.Discard(spec, "another split is faster: "+l.Reason)
		_ = w.runner.Preload(ctx, m, need, "another split is faster") // the runner logs a failure
	}
}

// pays ends the review of a model, which has found a layout that saves the share gain of the wait.
func (w *watcher) pays(m models.Model, gain float64, l stageplan.Layout) bool {
	nodes := candidates(w.peers())
	joined := len(nodes) > len(w.reviewed[m.Digest])
	w.reviewed[m.Digest] = nodes
	return w.runner.SplitPays(m, runner.SplitChange{Gain: gain, Seconds: l.StartSeconds + l.Evicts.Ms/1000, NewNode: joined})
}

// sameStages reports whether next has the nodes and cuts of running, and no less on their CPUs.
func sameStages(next, running []scheduler.Stage) bool {
	return slices.EqualFunc(next, running, func(a, b scheduler.Stage) bool {
		return a.Node == b.Node && a.To == b.To && a.Share == b.Share && a.Offloaded >= b.Offloaded
	})
}
