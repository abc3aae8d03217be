package recommend

import (
	"context"

	"tandem/node/engine"
)

// idleGPUs are library.IdleGPUs as devices.
type idleGPUs struct {
	present bool
	devices []engine.Device // nil if only the engine can tell their memory
}

func (a *Advisor) idleGPUs(ctx context.Context) (idle idleGPUs) {
	if a.fleet == nil { // no node runs
		return idle
	}
	found := a.library.Provider.IdleGPUs(ctx)
	idle.present = found.Present
	for _, size := range found.Bytes {
		if size >= memoryMin && size <= memoryMax && len(idle.devices) < gpusMax {
			idle.devices = append(idle.devices, device("gpu", len(idle.devices), size))
		}
	}
	return idle
}

// count plans a machine as it will be once the engine is installed.
func (g idleGPUs) count(mc *machine) {
	if g.devices != nil {
		mc.devices = g.devices
		mc.awaitsEngine = true
		mc.decode = 0 // the rates are the CPU's
		mc.prefill = 0
	}
}

const uncountedGPU = "This leaves out the GPU, which needs the stock engine: run `tandem engine install` first."
