package layout

import (
	"sort"

	"tandem/internal/capacity"
)

// Slower reports whether l computes more on the CPU than o, or lacks drafts that o has. Once some
// experts are on the CPU, their number changes the speed only gradually, and does not count.
func (l Layout) Slower(o Layout) bool {
	movesWork := l.Offload.Layers < o.Offload.Layers || l.Shape.CPUExperts > 0 && o.Shape.CPUExperts == 0 || l.Shape.CPUEncoder && !o.Shape.CPUEncoder
	return movesWork || o.Shape.MTP && !l.Shape.MTP || l.Shape.Rollback < o.Shape.Rollback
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
		r.Need = r.Ahead
	}
	return r, exceeded
}
