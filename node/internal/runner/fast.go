package runner

import (
	"slices"
	"sync"

	"tandem/node/engine"
	"tandem/node/internal/layout"
)

// Fast is the longest context with which a model keeps its fastest layout.
type Fast struct {
	Context int
	WithQ8  int // with --kv-type q8_0; 0 if that adds nothing
}

// FastContexts answers for a request whose layout is known to exist.
func FastContexts(r engine.LayoutRequest) Fast {
	fast := Fast{Context: layout.FastContext(r)}
	if bits, _ := engine.KVBits(r.Shape.KVType); bits < 16 || fast.Context >= engine.ContextLimit(r) {
		return fast
	}
	r.Shape.KVType = "q8_0"
	if longer := layout.FastContext(r); longer > fast.Context {
		fast.WithQ8 = longer
	}
	return fast
}

// foreignUse is the GPU memory that other programs, such as a desktop, held when this node last
// held none. An offer that ignored it would promise a context that does not fit.
type foreignUse struct {
	mu    sync.Mutex
	bytes map[string]int64 // by device
}

// observe reads the devices, unless an engine other than that of the spec that is loading uses them.
func (f *foreignUse) observe(devices []engine.Device, residents []engine.Resident, loading engine.Spec) {
	if slices.ContainsFunc(residents, func(r engine.Resident) bool { return r.Memory.Device > 0 && !(r.Loading && isEngineOf(r, loading)) }) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bytes = map[string]int64{}
	for _, d := range devices {
		if d.Kind == "gpu" {
			f.bytes[d.Name] = max(0, d.TotalBytes-d.FreeBytes)
		}
	}
}

// subtract takes that memory out of a request for an empty node.
func (f *foreignUse) subtract(r engine.LayoutRequest) engine.LayoutRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.Devices = slices.Clone(r.Devices)
	for i, d := range r.Devices {
		r.Devices[i].FreeBytes = max(0, d.FreeBytes-f.bytes[d.Name])
	}
	return r
}
