package layout

import (
	"sort"

	"tandem/internal/capacity"
)

// Slower reports whether l computes more on the CPU than o, or lacks drafts that o has. If the usual
// context has experts on the CPU, their number changes the speed only gradually, and does not count;
// nor does the rollback, which yields to them.
func (l Layout) Slower(o Layout) bool {
	gradual := o.Shape.CPUExperts > 0 || o.declined.CPUExperts > 0
	movesWork := l.Offload.Layers < o.Offload.Layers || l.Shape.CPUEncoder && !o.Shape.CPUEncoder
	return movesWork || o.Shape.MTP && !l.Shape.MTP || !gradual && (l.Shape.CPUExperts > 0 || l.Shape.Rollback < o.Shape.Rollback)
}

// paceMargin is the factor within which two placements count as equally fast: a layer of 32.
const paceMargin = 1.035

// asFastAs reports whether l has as much of the model on GPUs as o, and on ones that are as fast.
func (l Layout) asFastAs(o Layout) bool {
	if l.Offload.Layers != o.Offload.Layers {
		return l.Offload.Layers > o.Offload.Layers
	}
	if l.Shape.CPUExperts != o.Shape.CPUExperts {
		return l.Shape.CPUExperts < o.Shape.CPUExperts && l.Shape.MicroBatch >= o.Shape.MicroBatch
	}
	return l.Shape.MicroBatch >= o.Shape.MicroBatch && l.Offload.pace.within(paceMargin, o.Offload.pace)
}

// FastContext is the longest context whose layout is no Slower than that for a short request.
// Without layers on a GPU it is ContextLimit.
func FastContext(r LayoutRequest) int {
	_, fast := r.fastest()
	return fast
}

// fastest returns the layout for a short request, and FastContext.
func (r LayoutRequest) fastest() (Layout, int) {
	r.Need, r.Ahead, r.Minimal = 0, 0, false
	usual, err := PlanLayout(r)
	limit := max(usual.Shape.Context, ContextLimit(r))
	if err != nil || usual.Offload.Layers == 0 {
		return usual, limit
	}
	context := func(steps int) int { return min(usual.Shape.Context+steps*capacity.ContextStep, limit) }
	steps := RoundUp(limit-usual.Shape.Context, capacity.ContextStep) / capacity.ContextStep
	r.Minimal = true
	r.probing = true
	return usual, context(sort.Search(steps, func(i int) bool {
		r.Need = context(i + 1)
		l, err := PlanLayout(r)
		return err != nil || l.Shape.Context < r.Need || l.Slower(usual)
	}))
}

// Growing returns the request for a load that should also serve the later turns of a conversation,
// by the rule of capacity.NextContext. If its layout may be Slower than that for a short request, it
// also returns FastContext, and otherwise 0.
func Growing(r LayoutRequest) (_ LayoutRequest, exceeded int) {
	if r.Shape.Context > 0 || r.Need <= capacity.ContextFloor {
		return r, 0
	}
	usual, fast := r.fastest()
	if r.Need > fast && usual.Offload.Layers > 0 {
		exceeded = fast
	}
	if r.Minimal || r.Need <= usual.Shape.Context {
		return r, exceeded
	}
	r.Ahead = min(capacity.NextContext(usual.Shape.Context, fast, r.Need), r.longest())
	if r.Need <= fast {
		r.Ahead = r.cheapContext(fast)
		r.Need = r.Ahead
	}
	return r, exceeded
}

// expertGrowth multiplies the context of a model with experts on the CPU, of which a few more cost little.
const expertGrowth = 3

// cheapContext is the longest context up to r.Ahead that moves no more to the CPU or to a slower GPU
// than r.Need does. If that would soon take another reload, it is half as long again as r.Need. With
// experts on the CPU it grows further, up to fast, for as long as they stay in page-locked memory.
func (r LayoutRequest) cheapContext(fast int) int {
	need := RoundUp(r.Need, capacity.ContextStep)
	plan := func(context int) Layout {
		r := r
		r.Need = context
		r.Ahead = context
		l, _ := r.withAllSlots() // FastContext has planned a longer one
		return l
	}
	longest := func(most int, acceptable func(Layout) bool) int {
		context := func(steps int) int { return min(need+steps*capacity.ContextStep, most) }
		return context(sort.Search((most-need)/capacity.ContextStep+1, func(i int) bool { return !acceptable(plan(context(i + 1))) }))
	}
	least := plan(min(need, r.Ahead))
	free := longest(r.Ahead, func(l Layout) bool { return l.asFastAs(least) })
	if least.Shape.CPUExperts > 0 {
		most := min(RoundUp(expertGrowth*r.Need, capacity.ContextStep), fast)
		free = max(free, longest(most, func(l Layout) bool { return r.unmaps(l) == r.unmaps(least) }))
	}
	if free >= r.Need+r.Need/4 {
		return free
	}
	return min(RoundUp(r.Need+r.Need/2, capacity.ContextStep), r.Ahead)
}
