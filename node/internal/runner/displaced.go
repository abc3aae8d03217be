package runner

import (
	"cmp"
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/layout"
)

// leavingRoom takes the memory of recently evicted models out of a request, as far as that costs
// only optional context and slots. Otherwise two models that fit together would each fill the
// node, and keep evicting each other. It likewise spares the GPU memory that the pool has promised
// to residents that are loading, which the driver may still report as free.
func leavingRoom(r engine.LayoutRequest, displaced []engine.Memory, residents []engine.Resident) engine.LayoutRequest {
	promised := slices.ContainsFunc(residents, func(o engine.Resident) bool { return o.Loading && o.Memory.Device > 0 })
	if len(displaced) == 0 && !promised {
		return r
	}
	minimal := r
	minimal.Minimal = true
	least, err := engine.PlanLayout(minimal)
	if err != nil {
		return r
	}
	keepsLeast := func(rest engine.LayoutRequest) bool {
		l, err := engine.PlanLayout(rest)
		return err == nil && l.Shape.Context >= least.Shape.Context && l.Offload.Layers >= least.Offload.Layers && l.Shape.CPUExperts <= least.Shape.CPUExperts &&
			(l.Shape.CPUExperts == 0 || l.Shape.MicroBatch >= least.Shape.MicroBatch)
	}
	if rest := without(r, engine.Memory{Device: max(0, unusedCharge(r.Devices, residents))}); keepsLeast(rest) {
		r = rest
	}
	for _, other := range displaced {
		switch {
		case keepsLeast(without(r, other)):
			r = without(r, other)
		case keepsLeast(without(r, beyondOptional(other, residents))): // all fit once the residents have shrunk too
			r.Minimal = true
		}
	}
	return r
}

// beyondOptional is what remains of some memory after the optional memory of the residents.
func beyondOptional(m engine.Memory, residents []engine.Resident) engine.Memory {
	host, device := m.Total(), m.Device
	for _, r := range residents {
		if r.Least != (engine.Memory{}) {
			host -= max(0, r.Memory.Total()-r.Least.Total())
			device -= max(0, r.Memory.Device-r.Least.Device)
		}
	}
	return engine.Memory{KV: max(0, host), Device: max(0, device)}
}

// unusedCharge is the GPU memory that the pool counts for residents and the driver reports as free.
// Estimates are upper bounds, and the pool evicts by them. It is negative if other programs take more.
func unusedCharge(devices []engine.Device, residents []engine.Resident) (unused int64) {
	for _, r := range residents {
		unused += r.Memory.Device
	}
	for _, d := range layout.UsableGPUs(devices) {
		unused -= d.TotalBytes - d.FreeBytes
	}
	return unused
}

// otherResidents are those of the pool without the engine of a spec.
func (rn *Runner) otherResidents(spec engine.Spec) []engine.Resident {
	return slices.DeleteFunc(rn.Pool.Residents(), func(o engine.Resident) bool { return isEngineOf(o, spec) })
}

// without is a request with less memory. GPU memory comes from the GPUs that have the most.
func without(r engine.LayoutRequest, m engine.Memory) engine.LayoutRequest {
	r.Host = max(0, r.Host-m.Total())
	if r.Limit > 0 {
		r.Limit = max(1, r.Limit-m.Total()-m.Device)
	}
	gpuFree := func(d engine.Device) int64 {
		if d.Kind == "cpu" {
			return 0
		}
		return d.FreeBytes
	}
	r.Devices = slices.Clone(r.Devices)
	left := m.Device
	for range layout.UsableGPUs(r.Devices) {
		most := slices.MaxFunc(r.Devices, func(a, b engine.Device) int { return cmp.Compare(gpuFree(a), gpuFree(b)) })
		taken := min(left, max(0, gpuFree(most)-1))
		r.Devices[slices.Index(r.Devices, most)].FreeBytes -= taken
		left -= taken
	}
	return r
}
