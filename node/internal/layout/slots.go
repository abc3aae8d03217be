package layout

import (
	"cmp"
	"fmt"
	"slices"

	"tandem/internal/capacity"
)

// Sharing says where an engine can run several sequences in the rows of fewer contexts.
type Sharing struct {
	OnGPU  bool // in a unified cache
	OnHost bool // in streams of which only the pages in use take memory
}

// Slots describes slots, and the pool that they share unless it is 0.
func Slots(slots, context, pool int) string {
	if pool == 0 {
		return fmt.Sprintf("%d × %d tokens", slots, context)
	}
	return fmt.Sprintf("%d × %d tokens in a pool of %d", slots, context, pool)
}

// pooled lets the sequences of s share so many tokens, if that is possible and fewer than they have.
func (r LayoutRequest) pooled(s Shape, tokens int, onGPU bool) Shape {
	s.KVPool = 0
	s.Unified = false
	possible := r.Sharing.OnHost
	if onGPU {
		possible = r.Sharing.OnGPU && r.Geometry.canUnify(s, tokens)
	}
	hasRows := slices.ContainsFunc(r.Geometry.KVHeads, func(heads uint32) bool { return heads > 0 })
	if possible && hasRows && tokens < s.Sequences*s.Context {
		s.KVPool = tokens
		s.Unified = onGPU
		s.CompactWindow = s.CompactWindow || onGPU && r.Geometry.hasWindow(s)
	}
	return s
}

// hasWindow reports whether the rows of some layer can leave its sliding window.
func (g Geometry) hasWindow(s Shape) bool {
	return slices.ContainsFunc(g.PerLayer, func(l LayerGeometry) bool { return l.Window > 0 && l.Window < s.Context })
}

// canUnify reports whether a unified cache of so many tokens computes and caches what streams do.
// llama.cpp chooses LongRoPE factors by the size of a stream, and keeps only the window of a layer.
func (g Geometry) canUnify(s Shape, tokens int) bool {
	if tokens > s.Context && s.Context <= g.ShortRope {
		return false
	}
	losesBlocks := slices.ContainsFunc(g.PerLayer, func(l LayerGeometry) bool { return l.Window > 0 && l.Window < s.Block })
	return !g.hasWindow(s) || g.StateBytes == 0 && !losesBlocks
}

// addSlots gives a layout as many slots as fit. If they cannot have a whole context each, they share
// the rows of as many as could, or nearly. That may cost neither speed nor another GPU.
// A minimal layout gets only what costs nothing.
func (r LayoutRequest) addSlots(l Layout) Layout {
	if r.Shape.Sequences > 0 && r.Shape.Context > 0 {
		return l
	}
	most, context, whole := cmp.Or(r.Shape.Sequences, capacity.AutoSlots), l.Shape.Context, 1
	for ; whole < most; whole++ {
		if _, ok := r.withSlots(l, whole+1, (whole+1)*context); !ok {
			break
		}
	}
	for slots := most; slots > 1 && slots >= l.Shape.Sequences; slots-- {
		for tokens := min(whole, slots) * context; ; tokens = max(tokens-capacity.ContextStep, context) {
			if more, ok := r.withSlots(l, slots, tokens); ok {
				return r.explainSlots(more)
			}
			if tokens == context {
				break
			}
		}
	}
	return r.explainSlots(l)
}

func (r LayoutRequest) explainSlots(l Layout) Layout {
	shares := r.Sharing.OnHost
	if l.Offload.Layers > 0 {
		shares = r.Sharing.OnGPU
	}
	if shares && r.Shape.Sequences == 0 && l.Shape.Sequences < capacity.AutoSlots {
		l.SlotCost = r.Geometry.slotCost(l.Shape)
	}
	return l
}

// withSlots is l with slots that share so many tokens, if that is affordable.
func (r LayoutRequest) withSlots(l Layout, slots, tokens int) (Layout, bool) {
	s := l.Shape
	s.Sequences = slots
	s = r.pooled(s, tokens, l.Offload.Layers > 0)
	if s.KVPool == 0 && tokens < slots*s.Context {
		return Layout{}, false
	}
	more := r.place(s)
	if compact := r.compacted(s); !r.isAffordableBeside(l, more) && compact != s && l.Offload.Layers > 0 {
		more = r.place(compact)
	}
	return more, r.isAffordableBeside(l, more)
}

func (r LayoutRequest) isAffordableBeside(l, more Layout) bool {
	if !r.keeps(sameSpeed, more, l) || len(more.Offload.GPUs) > len(l.Offload.GPUs) || more.Offload.overfull && !l.Offload.overfull {
		return false
	}
	if more.Memory.Total() <= l.Memory.Total() && more.Memory.Device <= l.Memory.Device {
		return true
	}
	if r.Minimal {
		return false
	}
	if more.Shape.KVPool == more.Shape.Context { // only what the slots add to the one context counts
		r.Host -= l.Memory.KV
		more.Memory.KV -= l.Memory.KV
		if r.Limit > 0 {
			r.Limit = max(1, r.Limit-l.Memory.KV)
		}
	}
	return r.affords(more, slotsShare)
}

// ShareSlots lets up to so many sequences share the rows of a layout of FixedLayout.
func ShareSlots(r LayoutRequest, l Layout, slots int) Layout {
	onGPU := l.Offload.Layers > 0
	if onGPU && r.Geometry.hasWindow(l.Shape) { // a unified cache would compact it
		return l
	}
	for r = r.fixed(); slots > l.Shape.Sequences; slots-- {
		s := l.Shape
		s.Sequences = slots
		s = r.pooled(s, l.Shape.Sequences*s.Context, onGPU)
		if more := r.place(s); s.KVPool > 0 && r.isAffordableBeside(l, more) {
			return r.locked(more)
		}
	}
	return l
}

// slotCost names what each further slot of a shape would take beside rows of the pool, or is "".
func (g Geometry) slotCost(s Shape) string {
	switch {
	case g.StateBytes > 0:
		return "a recurrent state of " + size(bytes(float64(g.StateBytes)*s.stateCopies(g)))
	case g.hasWindow(s):
		return "a sliding window"
	}
	return ""
}
