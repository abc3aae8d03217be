package scheduler

import (
	"math"
	"slices"
)

// besideResidents returns the plan, or another of its kind whose nodes or cuts are better once
// evictions count. Whether a model is split at all does not depend on what else is loaded.
func (s *stageSearch) besideResidents(plan StagePlan, reused bool) StagePlan {
	s.charge(&plan)
	if plan.Evicts.Ms == 0 || reused && plan.Evicts.WantedMs == 0 {
		return plan
	}
	best := plan
	least := plan.Evicts.WantedMs // of all plans so far, however slow
	// try searches for so many stages in all memory, beside the wanted models, and beside all.
	try := func(fewest, most int, spare float64) {
		cost := func(p *StagePlan) float64 {
			s.charge(p)
			if least = min(least, p.Evicts.WantedMs); p.Evicts.WantedMs >= spare {
				return math.Inf(1)
			}
			return p.totalCost()
		}
		for _, search := range []*stageSearch{s, s.beside(wantedWeight), s.beside(0)} {
			if found := search.search(fewest, most, cost); len(found) > 0 && found[0].totalCost() < best.totalCost()*(1-tie) {
				best = found[0]
			}
		}
	}
	stages := len(plan.Stages)
	try(max(s.Count, min(stages, 2)), stages, math.Inf(1))
	// A further node has buffers that other models will lack, so it must spare a wanted one.
	for count := stages + 1; stages > 1 && least > 0 && count <= min(s.mostStages(), stages+extraStages); count++ {
		try(count, count, least)
	}
	if reused && plan.Evicts.WantedMs < replanGain*best.Evicts.WantedMs { // new cuts have their own price
		return plan
	}
	best.evictsLess = best.Evicts.Ms < plan.Evicts.Ms || best.Evicts.WantedMs < plan.Evicts.WantedMs
	if best.Evicts.WantedMs < plan.Evicts.WantedMs {
		best.avoided = slices.DeleteFunc(plan.Evicts.Models, func(m string) bool { return slices.Contains(best.Evicts.Models, m) })
	}
	return best
}

// extraStages bounds the nodes that a plan takes beyond the fastest plan's, to evict less.
const extraStages = 2

// swapSeconds is more than links that were measured under load add to a turn, so that they
// alone start no swapping.
const swapSeconds = 15

// totalCost is in seconds. A wanted model counts twice, since it will evict this one in return.
func (p *StagePlan) totalCost() float64 {
	return p.Cost() + (p.Evicts.Ms+p.Evicts.WantedMs)/1000 + swapSeconds*float64(p.Evicts.swaps)
}

// charge sets what a plan evicts.
func (s *stageSearch) charge(p *StagePlan) {
	var victims []Occupant
	for _, st := range p.Stages {
		node := s.index(st.Node)
		if node < len(s.Residency) {
			victims = append(victims, s.Residency[node].victims(st.takes(s.sizes, s.Nodes[node].GPU), 0)...)
		}
	}
	p.Evicts = s.Residency.Evicting(victims)
}

// beside is the search with the memory that remains beside residents of at least some weight.
func (s *stageSearch) beside(weight float64) *stageSearch {
	rest := *s
	rest.Nodes = slices.Clone(s.Nodes)
	rest.waits = nil
	for i := range min(len(rest.Nodes), len(s.Residency)) {
		staying := s.Residency[i]
		staying.Residents = slices.DeleteFunc(slices.Clone(staying.Residents), func(r Occupant) bool {
			_, w := s.Residency.reload(r, r)
			return w < weight
		})
		n := &rest.Nodes[i]
		if host, gpu := staying.Free(); n.GPU {
			n.Memory, n.Offload = max(0, min(n.Memory, gpu)), max(0, min(n.Offload, host))
			if n.Memory < s.Nodes[i].Memory { // a stage fills the GPU before it offloads
				n.Offload = min(n.Offload, s.sizes.HostBuffers(0, s.layers))
			}
		} else {
			n.Memory = max(0, min(n.Memory, host))
		}
	}
	return &rest
}
