package runner

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// checkTie refuses a model that --model-gpus ties to a GPU which it cannot use.
func (ls *Layouts) checkTie(m models.Model) error {
	var usable []string
	for _, d := range layout.UsableGPUs(ls.runner.Drivers.DevicesFor(m)) {
		usable = append(usable, d.Name)
	}
	for _, name := range ls.env.Config.GPUsOf(m.Name) {
		if !slices.Contains(usable, name) {
			return &contract.UnsupportedError{Reason: fmt.Sprintf("--model-gpus ties %s to %q, but the usable GPUs of node %s are %q; name some of those, or remove the setting",
				m.Name, name, ls.env.Config.Name, usable)}
		}
	}
	return nil
}

// tieWarnings names the values of --model-gpus that have no effect.
func (rn *Runner) tieWarnings() (all []Warning) {
	for _, tie := range rn.env.Config.ModelGPUs {
		name, _, _ := strings.Cut(tie, "=")
		if m, err := rn.store.Resolve(name); err != nil || rn.env.Config.GPUsOf(m.Name) == nil {
			all = append(all, Warning{"backend", fmt.Sprintf("--model-gpus %s names no model of this node", tie), "use a name that `tandem models` lists"})
		}
	}
	return all
}

// vacateTied frees the GPUs of a tied model as far as it needs them. The pool counts the memory of
// all GPUs together, and so may have freed none, or others. If their requests outlast
// loadLockTimeout, the model takes what is free.
func (rn *Runner) vacateTied(ctx context.Context, model models.Model, spec engine.Spec) {
	tied := rn.env.Config.GPUsOf(model.Name)
	if tied == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, loadLockTimeout)
	defer cancel()
	r := rn.Layouts.requestMinimal(model, spec)
	alone, _ := engine.PlanLayout(rn.Layouts.foreign.subtract(r)) // the load reports a refusal
	cramped := func() bool {
		r.Devices = rn.Drivers.QueryDevicesFor(model)
		now, err := engine.PlanLayout(r)
		return ctx.Err() == nil && (err != nil || now.Slower(alone))
	}
	inTheWay := func(m *Model) bool {
		return slices.ContainsFunc(m.layout.Offload.GPUs, func(gpu string) bool { return slices.Contains(tied, gpu) })
	}
	rn.mu.Lock()
	loaded := maps.Clone(rn.mu.loaded)
	rn.mu.Unlock()
	for _, m := range loaded {
		for _, replica := range m.replicas.list() {
			if inTheWay(replica) && cramped() {
				replica.retire()
				pollNeighbours(ctx, func() bool { return !slices.Contains(m.replicas.list(), replica) })
			}
		}
	}
	for _, resident := range rn.otherResidents(spec) {
		for other, m := range loaded {
			if isEngineOf(resident, other) && inTheWay(m) && cramped() {
				_ = rn.Pool.Evict(ctx, other, "its GPU is needed for "+spec.Name) // fails only when ctx ends
			}
		}
	}
}
