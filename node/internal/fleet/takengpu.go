package fleet

import (
	"errors"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// errCheckGPU says that the best node would load the model on a GPU that other programs may have filled.
var errCheckGPU = errors.New("the node's GPU has not been checked")

// markTakenGPUsLocked charges the nodes that would load a model beside a game. Their rates assume the GPU.
func (rt *Router) markTakenGPUsLocked(s scheduler.State, m reports.Target) {
	for _, node := range s.Nodes {
		if !rt.mu.views[node.ID].gpuTaken(m) {
			continue
		}
		for i := range node.Models {
			if known := &node.Models[i]; known.Name == m.Name && known.LoadMs > 0 {
				known.GPUTaken = true
				known.LoadMs += capacity.OffloadMs(m.Size)
			}
		}
	}
}

func (v *view) gpuTaken(m reports.Target) bool {
	return v.load.Placing != nil && slices.Contains(v.load.Placing.GPUTaken, m.Digest)
}

// loadsOnGPULocked reports whether a request would have a node load a model on a GPU that seems to be
// free. It is false for a node that cannot be asked about that.
func (rt *Router) loadsOnGPULocked(id member.ID, m reports.Target) bool {
	v := rt.mu.views[id]
	if !v.member.Serves() || v.gpuTaken(m) || !slices.Contains(v.load.Capabilities, reports.CapGPUCheck) {
		return false
	}
	l := v.model(m, id == member.ID(rt.env.ID))
	return l != nil && !l.Loaded && !l.Loading && l.Facts.GPUBytes > 0
}

// noteGPUTaken anticipates the next report of a node that has found its GPU taken.
func (rt *Router) noteGPUTaken(id member.ID, m reports.Target) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if v := rt.mu.views[id]; v != nil && v.load.Placing != nil {
		placing := *v.load.Placing // others may be reading the report
		placing.GPUTaken = append(slices.Clip(placing.GPUTaken), m.Digest)
		v.load.Placing = &placing
	}
}
