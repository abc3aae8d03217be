package reports

import (
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/scheduler"
)

// MemoryChange is a load or an unload on a node.
type MemoryChange struct {
	Time   time.Time              `json:"time"`
	Loaded bool                   `json:"loaded"` // false: unloaded or evicted
	Name   string                 `json:"name"`
	Kind   scheduler.OccupantKind `json:"kind"`
	Bytes  int64                  `json:"bytes"` // host and GPU
	Reason string                 `json:"reason,omitempty"`
}

// OwnMemory describes the residents of this node's pool, with its capacity in bytes.
func OwnMemory(residents []engine.Resident, host, gpu int64) *scheduler.Memory {
	m := &scheduler.Memory{HostBytes: host, GPUBytes: gpu, Residents: []scheduler.Occupant{}}
	for _, r := range residents {
		o := scheduler.Occupant{Name: r.Name, Digest: r.Digest, Kind: kindOf(r), HostBytes: r.Memory.Total(), GPUBytes: r.Memory.Device,
			LoadMs: Rounded(r.LoadTime.Seconds() * 1000), Loading: r.Loading, Busy: r.Busy, Reason: r.Reason,
			Held: r.Hold == engine.HoldKeepAlive, Pinned: r.Hold == engine.HoldPin, Planned: r.Hold == engine.HoldPlan}
		if o.Demand = Rounded(r.Demand); r.Demand*scheduler.DemandSeconds < 0.01 {
			o.Demand = 0 // or an idle node's report would change for ever
		}
		m.Residents = append(m.Residents, o)
	}
	return m
}

func kindOf(r engine.Resident) scheduler.OccupantKind {
	switch {
	case r.Kind == engine.KindHead:
		return scheduler.OccupantPipeline
	case r.Kind == engine.KindStage:
		return scheduler.OccupantStage
	case r.Kind == engine.KindReplica:
		return scheduler.OccupantReplica
	case r.Embeddings:
		return scheduler.OccupantEmbeddings
	}
	return scheduler.OccupantModel
}

// OwnChanges describes the last loads and unloads of this node's pool.
func OwnChanges(pool *engine.Pool) (all []MemoryChange) {
	for _, c := range pool.Changes() {
		all = append(all, MemoryChange{Time: c.Time, Loaded: c.Loaded, Name: c.Name, Kind: kindOf(c.Resident), Bytes: c.Memory.Total() + c.Memory.Device, Reason: c.Reason})
	}
	return all
}

// SetLoadCost completes the entry of a model that is not loaded: a load of it is under way, or
// would evict these of the residents.
func (l *ModelLoad) SetLoadCost(spec engine.Spec, residents, victims []engine.Resident) {
	if slices.ContainsFunc(residents, func(r engine.Resident) bool {
		ownEngine := (r.Kind == engine.KindEngine || r.Kind == engine.KindHead) && r.Embeddings == spec.Embeddings
		return ownEngine && !r.Leaving && (r.Name == spec.Model || r.Digest != "" && r.Digest == spec.Digest)
	}) {
		l.Loading, l.Crowded, l.LoadMs = true, false, l.LoadMs/2
		return
	}
	for i, r := range residents {
		if slices.ContainsFunc(victims, func(v engine.Resident) bool { return v.Name == r.Name && v.Kind == r.Kind && v.Since.Equal(r.Since) }) {
			l.Evicts = append(l.Evicts, i)
		}
	}
}
