package pipeline

import (
	"slices"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
)

// Pinned is where the stages of a pinned model belong.
type Pinned struct {
	Planned []member.ID // the planner's choice, from approximate sizes
	Allowed []string    // the owner's, as short ids; none: any
}

func (pin Pinned) allows(id member.ID) bool {
	return len(pin.Allowed) == 0 || slices.Contains(pin.Allowed, id.Short())
}

// SetPinned replaces the pins of split models, by digest. A pipeline on nodes that a new pin
// excludes is unloaded once its running requests have ended.
func (p *Manager) SetPinned(pins map[string]Pinned) {
	var moving []string
	for _, l := range p.leading() {
		pin := pins[l.model.Digest]
		if !slices.Equal(pin.Allowed, p.pinned(l.model.Digest).Allowed) &&
			slices.ContainsFunc(l.layout.Stages, func(s scheduler.Stage) bool { return !pin.allows(s.Node) }) {
			moving = append(moving, l.model.Digest)
		}
	}
	p.pins.Store(&pins)
	for _, digest := range moving {
		p.runner.Pool.DiscardDigest(digest, "it is pinned to other nodes")
	}
}

func (p *Manager) pinned(digest string) Pinned {
	if pins := p.pins.Load(); pins != nil {
		return (*pins)[digest]
	}
	return Pinned{}
}

// limit leaves a search only the memory of the planned nodes, or else of the allowed ones, provided
// that it covers need. A pin never keeps a request from being served.
func (pin Pinned) limit(s stageplan.Search, need int) stageplan.Search {
	if len(pin.Planned) == 0 {
		return s
	}
	all, _ := s.Smallest(need)
	planned := func(id member.ID) bool { return slices.Contains(pin.Planned, id) && pin.allows(id) }
	for _, wanted := range []func(member.ID) bool{planned, pin.allows} {
		limited := s.Without(func(n scheduler.StageNode) bool { return !wanted(n.ID) })
		if l, err := limited.Smallest(need); err == nil && l.Context >= min(need, all.Context) {
			return limited
		}
	}
	return s
}

// Sizes are the memory of a split model in its preferred layout and in its smallest.
func (p *Manager) Sizes(m models.Model) []reports.SplitSize {
	f := p.file(m)
	z, err := p.sizes(m)
	if err != nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.split == nil {
		s := p.search(m, z, nil)
		s.Shape.Sequences = max(s.Shape.Sequences, 1)
		for i, context := range []int{s.Contexts(0).Target, s.Contexts(0).Least} {
			shape := s.Shape
			shape.Context = context
			shape.CompactWindow = i > 0
			f.split = append(f.split, reports.NewSplitSize(z.Model(shape)))
		}
	}
	return f.split
}
