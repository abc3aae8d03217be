package node

import (
	"context"
	"maps"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/trial"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

// layoutTrials implements trial.LayoutRunner.
type layoutTrials struct{ *Node }

func (t layoutTrials) PlanLayouts(ctx context.Context, name string) (trial.LayoutReport, error) {
	return t.onItsNode(ctx, name, func(m models.Model) (trial.LayoutReport, error) { return t.bench.PlanLayouts(ctx, m) })
}

func (t layoutTrials) TryLayouts(ctx context.Context, name string, progress func(trial.LayoutReport)) (trial.LayoutReport, error) {
	return t.onItsNode(ctx, name, func(m models.Model) (trial.LayoutReport, error) { return t.bench.TryLayouts(ctx, m, progress) })
}

// onItsNode calls do if this node is the one to try a model, and otherwise names that.
func (t layoutTrials) onItsNode(ctx context.Context, name string, do func(models.Model) (trial.LayoutReport, error)) (trial.LayoutReport, error) {
	name = t.runner.Readiness.OrDefault(name)
	m, err := t.library.Names.ResolveForRequest(ctx, name)
	if err == nil {
		m, err = t.library.Names.WithDigest(ctx, m)
	}
	if err != nil {
		return trial.LayoutReport{}, rpc.Refusal(name, err)
	}
	if id := t.trialNode(m); id != member.ID(t.env.ID) {
		return trial.LayoutReport{Model: m.Name, RunsOn: string(id)}, nil
	}
	report, err := do(m.Model)
	if err != nil {
		return report, rpc.Refusal(name, err)
	}
	return report, nil
}

// trialNode is the head of a split model. Of a whole one it is a node that has it loaded, or else
// its file; this one if possible.
func (t layoutTrials) trialNode(m reports.Target) member.ID {
	self := member.ID(t.env.ID)
	if head, split := t.pipelines.Head(m); split {
		return head
	}
	if m.Local && t.runner.IsLoaded(m.Name) {
		return self
	}
	peers := t.fleet.Connected()
	ids := slices.Sorted(maps.Keys(peers))
	having := func(loaded bool) int {
		return slices.IndexFunc(ids, func(id member.ID) bool {
			return slices.ContainsFunc(peers[id].Load.Models, func(l reports.ModelLoad) bool { return l.Digest == m.Digest && (l.Loaded || !loaded) })
		})
	}
	if i := having(true); i >= 0 {
		return ids[i]
	}
	if i := having(false); i >= 0 && !m.Local {
		return ids[i]
	}
	return self
}
