package recommend

import (
	"slices"

	"tandem/internal/capacity"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
)

// getsSparseStages predicts the form of a first split, as pipeline's prefersSparse decides it: a model that
// could be rewritten gets sparse stages if all run the stock engine, and lose neither a KV pool nor the overlap of GPUs.
func (c *cluster) getsSparseStages(m model, plan stageplan.Layout) bool {
	if _, err := runner.Headers.SparseSizes(m.header); err != nil || plan.Mode.IsGroup() {
		return false
	}
	pooled := c.config.Auto.Parallel && plan.Slots < capacity.AutoSlots
	for _, stage := range plan.Stages {
		mc := &c.machines[slices.IndexFunc(c.machines, func(mc machine) bool { return mc.id == stage.Node })]
		devices, stock, _ := mc.engineFor(m) // the plan has only machines that can run it
		gpus := 0
		for _, d := range devices {
			if d.Kind == "gpu" || d.Kind == "igpu" {
				gpus++
			}
		}
		if !stock || mc.noSparse || gpus > 1 || gpus == 1 && pooled {
			return false
		}
	}
	return true
}
