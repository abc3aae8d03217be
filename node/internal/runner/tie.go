package runner

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/engines"
	"tandem/node/internal/gpuname"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// tiedName returns the name under which --model-gpus ties a model, or "". Names with the same weights
// share an engine, so the last tie of any of them holds for all.
func (d *Drivers) tiedName(m models.Model) string {
	for _, tie := range slices.Backward(d.env.Config.ModelGPUs) {
		name, _, _ := strings.Cut(tie, "=")
		if config.SameModelName(name, m.Name) {
			return name
		}
		if tied, err := d.store.Resolve(name); err == nil && GenerateSpec(tied).SameWeights(GenerateSpec(m)) {
			return name
		}
	}
	return ""
}

// resolveTie returns the devices to which --model-gpus ties a name; nil if it does not.
func (d *Drivers) resolveTie(model string, e *engines.Engine) ([]string, error) {
	typed := d.env.Config.GPUsOf(model)
	if typed == nil {
		return nil, nil
	}
	gpus, names := layout.UsableGPUs(e.Devices()), []string{}
	for _, value := range typed {
		found, ok := gpuname.Resolve(value, gpus, gpuname.NVIDIA)
		if !ok {
			return names, &contract.UnsupportedError{Reason: fmt.Sprintf("--model-gpus ties %s to %q, but node %s has %s; name some of those, or remove the setting",
				model, value, d.env.Config.Name, gpuname.List(gpus))}
		}
		names = append(names, found...)
	}
	return names, nil
}

// tiedGPUs are the only GPUs that a model may use; nil: all.
func (d *Drivers) tiedGPUs(m models.Model) []string {
	e, _ := d.env.Engines().For(m.Info, m.Projector != "")
	names, _ := d.resolveTie(d.tiedName(m), e) // EngineFor reports both errors
	return names
}

// tieWarnings names the values of --model-gpus that name no model or no GPU, or that a later one overrides.
func (rn *Runner) tieWarnings() (all []Warning) {
	for _, tie := range rn.env.Config.ModelGPUs {
		name, _, _ := strings.Cut(tie, "=")
		m, err := rn.store.Resolve(name)
		if err != nil {
			all = append(all, Warning{"backend", fmt.Sprintf("--model-gpus %s names no model of this node", tie), "use a name that `tandem models` lists"})
		} else if last := rn.Drivers.tiedName(m); !slices.Equal(rn.env.Config.GPUsOf(last), rn.env.Config.GPUsOf(name)) {
			all = append(all, Warning{"backend", fmt.Sprintf("--model-gpus %s has no effect: that model shares an engine with %s, which is tied to other GPUs", tie, last), "remove one of the two"})
		}
	}
	return append(all, rn.unknownGPUWarnings()...)
}

func (rn *Runner) unknownGPUWarnings() (all []Warning) {
	for _, tie := range rn.env.Config.ModelGPUs {
		name, _, _ := strings.Cut(tie, "=")
		m, _ := rn.store.Resolve(name) // a model that is yet to be pulled gets the default engine
		e, _ := rn.Drivers.EngineFor(m)
		if _, err := rn.Drivers.resolveTie(name, e); err != nil {
			all = append(all, Warning{"backend", err.Error(), "until then, only other nodes serve that model"})
		}
	}
	return slices.Compact(all)
}

// vacateTied frees the GPUs of a tied model as far as it needs them. The pool counts the memory of
// all GPUs together, and so may have freed none, or others. If their requests outlast
// loadLockTimeout, the model takes what is free.
func (rn *Runner) vacateTied(ctx context.Context, model models.Model, spec engine.Spec) {
	tied := rn.Drivers.tiedGPUs(model)
	if len(tied) == 0 {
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
