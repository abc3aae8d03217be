package layout

import (
	"slices"
	"strings"

	"tandem/internal/capacity"
)

// Of returns the request for a layout of a kind. The layout may still be of another, if there is none.
func (r LayoutRequest) Of(k capacity.Kind) LayoutRequest {
	r.kind = k
	r.Measured = nil
	r.Shape.MTP = r.Shape.MTP && k.Drafts
	if k.GPUs != "" {
		r.GPUs = strings.Split(k.GPUs, ",")
	}
	if k.Tensor {
		r.AllGPUs = true
		r.Sharing.OnGPU = false
	}
	return r
}

// Chosen is the kind that Of has asked for; the zero value if the request is the usual one.
func (r LayoutRequest) Chosen() capacity.Kind { return r.kind }

// allows reports whether the owner's settings leave a kind to the planner.
func (r LayoutRequest) allows(k capacity.Kind) bool {
	usable := func(name string) bool {
		return slices.ContainsFunc(r.gpus(), func(d Device) bool { return d.Name == name })
	}
	for name := range strings.SplitSeq(k.GPUs, ",") {
		if name != "" && !usable(name) {
			return false
		}
	}
	fixed := r.AllGPUs || r.FewestGPUs
	return k.Nodes == "" && !(k.Tensor && (fixed || !r.Shape.Stock)) && (!r.AllGPUs || strings.Count(k.GPUs, ",")+1 == len(r.gpus()))
}

// Candidate describes a layout of the request to a trial.
func (r LayoutRequest) Candidate(l Layout) capacity.Candidate {
	k := capacity.Kind{GPUs: strings.Join(slices.Sorted(slices.Values(l.Offload.GPUs)), ","), Tensor: l.Offload.Tensor, ExpertCache: l.ExpertCache > 0, Drafts: r.Drafts(l)}
	p := r.Geometry.part(l, 0)
	c := capacity.Candidate{Kind: k, Rates: r.Pace(l, r.speed(l), 0).Rates(), Slots: l.Shape.Sequences, Active: 1}
	if l.Offload.Layers > 0 && p.Copied > 0 {
		c.Offloaded = int64(p.Copied)
		c.Active = min(1, p.OnCPU/p.Copied)
	}
	return c
}

// Planned is PlanLayout with the expert cache if the request's kind has one, and its candidate.
func (r LayoutRequest) Planned() (Layout, capacity.Candidate, error) {
	l, err := PlanLayout(r)
	if err != nil {
		return l, capacity.Candidate{}, err
	}
	// The cache shrinks by what the plain layout loses to the CPU, so that one tells how both have changed.
	c := r.Candidate(l)
	if cached, ok := WithExpertCache(r, l); ok && r.kind.ExpertCache {
		l = cached
		c.ExpertCache = true
	}
	return l, c, nil
}

// Corrected returns the request for the fastest kind that a trial has measured, or else r. That kind
// must give the context of the workload as well as the usual one does.
func Corrected(r LayoutRequest) LayoutRequest {
	if len(r.Measured) == 0 {
		return r
	}
	covering := r
	covering.Need = max(r.Need, r.Reach)
	first, usual, err := covering.Planned()
	if err != nil {
		return r
	}
	k, better := r.Measured.Fastest(usual, r.Traffic, func(k capacity.Kind) (capacity.Candidate, bool) {
		l, c, err := covering.Of(k).Planned()
		return c, r.allows(k) && err == nil && l.Shape.Context >= min(covering.Need, first.Shape.Context)
	})
	if !better {
		return r
	}
	return r.Of(k)
}

// Kinds lists the planner's usual choice, and then what else could be faster on this machine: the
// layouts that cannot be predicted, and those on other GPUs.
func Kinds(r LayoutRequest) (kinds []capacity.Kind) {
	r.Measured = nil
	l, usual, err := r.Planned()
	if err != nil {
		return nil
	}
	kinds = append(kinds, usual.Kind)
	add := func(change func(*capacity.Kind)) {
		k := usual.Kind
		change(&k)
		other, c, err := r.Of(k).Planned()
		hopeless := c.Offloaded > usual.Offloaded || other.Shape.Context < min(r.Need, l.Shape.Context)
		if err == nil && r.allows(c.Kind) && !hopeless && !slices.Contains(kinds, c.Kind) {
			kinds = append(kinds, c.Kind)
		}
	}
	var names []string
	for _, d := range r.gpus() {
		names = append(names, d.Name)
	}
	for count := 2; count <= len(names); count++ {
		add(func(k *capacity.Kind) {
			k.Tensor = true
			k.GPUs = strings.Join(names[:count], ",")
		})
	}
	add(func(k *capacity.Kind) { k.ExpertCache = true })
	for _, used := range l.Offload.GPUs { // it may be slower in use than it was measured
		if others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == used }); len(others) > 0 {
			add(func(k *capacity.Kind) { k.GPUs = strings.Join(others, ",") })
		}
	}
	add(func(k *capacity.Kind) { k.Drafts = false }) // last, as the engine already stops drafts that do not pay
	return kinds
}

// speed is that of a layout's own devices, as measured or assumed.
func (r LayoutRequest) speed(l Layout) Speed {
	if l.Offload.Layers == 0 {
		return Speed{Prefill: capacity.CPUPrefill, Decode: capacity.CPUDecode}
	}
	if speed := l.Offload.Speed(); speed.Known() {
		return speed
	}
	return assumedSpeed(r.gpus())
}
