package layout

import (
	"slices"

	"tandem/internal/capacity"
)

const (
	// contextLong covers a long session of a coding agent.
	contextLong = 131072
	// cheapSlotBytes is the KV of capacity.ContextTarget tokens of an 8B model with full attention.
	cheapSlotBytes = 4 << 30
)

// refine improves the layout that plan has chosen for a request.
func (r LayoutRequest) refine(l Layout, err error) (Layout, error) {
	if r.Shape.MTP {
		r.Shape.MTP = false
		if p, plainErr := r.plan(); err != nil || plainErr == nil && p.roomier(l) {
			l, err = p, plainErr
		}
	}
	if r.Shape.Rollback > 0 && r.Geometry.CanRollback {
		plain := r
		plain.Shape.Rollback = 0
		if p, plainErr := plain.plan(); plainErr == nil && (err != nil || p.roomier(l)) {
			l, err = p, nil
		}
	}
	if err != nil {
		return l, err
	}
	l = r.lengthen(l)
	l.Unmapped = r.unmaps(l)
	return l, nil
}

// roomier reports whether l has a longer context than o, or more layers or the vision encoder on GPUs.
func (l Layout) roomier(o Layout) bool {
	return l.Shape.Context > o.Shape.Context || l.Offload.Layers > o.Offload.Layers || o.Shape.CPUEncoder && !l.Shape.CPUEncoder
}

// lengthen gives spare GPU memory to the automatic context of a recurrent model. Its rows are
// cheap, and each later increase would cost a reload.
func (r LayoutRequest) lengthen(l Layout) Layout {
	if r.Shape.Context > 0 || r.Minimal || r.Geometry.StateBytes == 0 || l.Offload.Layers <= r.Geometry.Layers {
		return l
	}
	less := r // a fifth stays free, for a draft or embedding model
	less.Devices = slices.Clone(r.Devices)
	for i := range less.Devices {
		less.Devices[i].FreeBytes -= less.Devices[i].FreeBytes / 5
	}
	for s := l.Shape; s.Context < min(contextLong, r.longest()); {
		s.Context = min(RoundUp(s.Context+1, capacity.ContextStride), r.longest())
		if s.KVPool > 0 {
			s = r.pooled(s, max(s.KVPool, s.Context), true)
		}
		rows := r.Geometry
		rows.StateBytes, rows.PerLayer = 0, nil
		slot, _ := EstimateMemory(rows, Shape{Context: s.Context, Sequences: 1, KVType: s.KVType}) // s was planned, so its type is valid
		more := less.place(s)
		if slot.KV > cheapSlotBytes || l.roomier(more) || len(more.Offload.GPUs) > len(l.Offload.GPUs) || !r.affords(more, slotsShare) {
			break
		}
		l = r.place(s)
	}
	return l
}
