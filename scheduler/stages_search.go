package scheduler

import (
	"cmp"
	"math"
	"slices"

	"tandem/internal/capacity"
)

const (
	// allOrdersMax is the most nodes of which every order is tried.
	allOrdersMax = 4
	// plansKept is how many plans a search returns: its choice and the runner-up.
	plansKept = 2
	// tie is the share within which two costs are equal, so that the plan found first wins.
	tie = 1e-9
)

// planRanking has the best plans that a search has found, one for each set of nodes.
type planRanking struct {
	*stageSearch
	fewest, most int // stages
	cost         func(*StagePlan) float64
	best         []rankedPlan
	tried        map[[StagesMax]int]bool
}

type rankedPlan struct {
	StagePlan
	order []int
	cost  float64
}

// search returns the best plans with so many stages. cost may add to a plan's Cost.
func (s *stageSearch) search(fewest, most int, cost func(*StagePlan) float64) (plans []StagePlan) {
	r := &planRanking{stageSearch: s, fewest: fewest, most: most, cost: cost, tried: map[[StagesMax]int]bool{}}
	nodes := s.ranked(func(node int) float64 { return float64(s.capacity(node)) })
	if len(nodes) <= allOrdersMax || most == 1 {
		for count := fewest; count <= min(most, len(nodes)); count++ {
			r.tryAll(nil, nodes, count)
		}
	} else {
		r.climb(nodes)
	}
	for _, p := range r.best {
		plans = append(plans, p.StagePlan)
	}
	return plans
}

// tryAll completes an order in every way to so many nodes.
func (r *planRanking) tryAll(order, nodes []int, count int) {
	if len(order) == count {
		r.try(order)
		return
	}
	for _, node := range nodes {
		if !slices.Contains(order, node) {
			r.tryAll(append(slices.Clip(order), node), nodes, count)
		}
	}
}

// climb bounds the search among many nodes. It begins with all pairs, and with the first few by speed and by
// size, and then changes the best orders by one node for as long as that helps.
func (r *planRanking) climb(nodes []int) {
	bySpeed := r.ranked(func(node int) float64 { return -r.Nodes[node].speed().Turn() })
	byMemory := r.ranked(func(node int) float64 { return float64(r.Nodes[node].Memory) })
	byRoom := r.ranked(func(node int) float64 {
		return float64(min(r.capacity(node), cmp.Or(r.Nodes[node].Disk, math.MaxInt64)))
	})
	r.tryAll(nil, bySpeed, 2) // a pair has so few cuts that all can be tried
	for count := r.fewest; count <= min(r.most, len(nodes)); count++ {
		for _, ranked := range [][]int{bySpeed, byMemory, byRoom} {
			r.try(ranked[:count])
		}
		if len(r.best) == 0 { // perhaps only one of them has room for the output tensors
			for i := range count {
				r.try(withLast(byRoom[:count], i))
			}
		}
	}
	for changed := true; changed; {
		before := slices.Clone(r.best)
		for _, p := range before {
			r.tryNeighbours(p.order, bySpeed)
		}
		changed = !slices.EqualFunc(before, r.best, func(a, b rankedPlan) bool { return a.cost == b.cost })
	}
}

// tryNeighbours removes, moves, adds or replaces one node of an order.
func (r *planRanking) tryNeighbours(order, nodes []int) {
	for i := range order {
		r.try(slices.Delete(slices.Clone(order), i, i+1))
		r.try(withLast(order, i))
		r.try(slices.Concat(order[i:i+1], order[:i], order[i+1:]))
	}
	for _, node := range nodes {
		if slices.Contains(order, node) {
			continue
		}
		r.try(slices.Insert(slices.Clone(order), len(order)-1, node))
		r.try(append(slices.Clone(order), node))
		for i := range order {
			r.try(slices.Replace(slices.Clone(order), i, i+1, node))
		}
	}
}

func withLast(order []int, i int) []int { return slices.Concat(order[:i], order[i+1:], order[i:i+1]) }

// try finds the best cuts for an order of nodes, and ranks that plan.
func (r *planRanking) try(order []int) {
	if len(order) < r.fewest || len(order) > r.most || r.LeadFirst && order[0] != 0 {
		return
	}
	var key [StagesMax]int
	var room int64
	for i, node := range order {
		key[i] = node + 1
		room += r.capacity(node)
	}
	if r.tried[key] || room < r.sizes.Bytes(0, r.layers) {
		return
	}
	r.tried[key] = true

	// It has to beat another order of the same nodes, or else the last plan that is kept.
	rival := slices.IndexFunc(r.best, func(p rankedPlan) bool {
		return len(p.order) == len(order) && !slices.ContainsFunc(order, func(node int) bool { return !slices.Contains(p.order, node) })
	})
	if rival < 0 && len(r.best) == plansKept {
		rival = plansKept - 1
	}
	toBeat := math.Inf(1)
	if rival >= 0 {
		toBeat = r.best[rival].cost * (1 - tie)
	}
	ends := r.cuts(order, toBeat/penalty(len(order)))
	if ends == nil {
		return
	}
	p := rankedPlan{StagePlan: r.estimate(order, ends), order: order}
	if p.cost = r.cost(&p.StagePlan); p.cost >= toBeat {
		return
	}
	if rival >= 0 {
		r.best = slices.Delete(r.best, rival, rival+1)
	}
	at := slices.IndexFunc(r.best, func(other rankedPlan) bool { return p.cost < other.cost*(1-tie) })
	if at < 0 {
		at = len(r.best)
	}
	r.best = slices.Insert(r.best, at, p)
}

func sameNodes(a, b *StagePlan) bool {
	return len(a.Stages) == len(b.Stages) && !slices.ContainsFunc(a.Stages, func(st Stage) bool {
		return !slices.ContainsFunc(b.Stages, func(other Stage) bool { return other.Node == st.Node })
	})
}

// cuts returns the last layer + 1 of each stage for the shortest wait on an order of nodes; nil if
// no cuts that fit take less than so many seconds.
//
// The wait is a sum plus a maximum. The cuts with the least sum can only be beaten by ones with a smaller
// maximum, so each round lowers the limit on that, until no cuts remain. The result is exact.
func (s *stageSearch) cuts(order []int, seconds float64) (best []int) {
	var links capacity.Wait
	for i := range order {
		links = links.Then(s.hop(order, i).Wait(s.Traffic, s.Model.Chunk))
	}
	for limit := seconds; limit > links.Overlapped; {
		ends, wait := s.leastSerial(order, limit, seconds)
		if ends == nil {
			break
		}
		if wait = wait.Then(links); wait.Seconds() < seconds {
			best = ends
			seconds = wait.Seconds() * (1 - tie)
		}
		limit = min(seconds-wait.Serial, wait.Overlapped)
	}
	return best
}

// leastSerial is the dynamic program: the cuts with the least serial wait among those whose stages each
// overlap for less than limit, and whose beginnings take less than so many seconds.
func (s *stageSearch) leastSerial(order []int, limit, seconds float64) (ends []int, _ capacity.Wait) {
	type route struct {
		wait    capacity.Wait
		from    int // where its last stage starts
		reached bool
	}
	// Position 0 is the first layer, and position i the end Ends[i-1].
	last := len(s.sizes.Ends)
	routes := make([]route, (len(order)+1)*(last+1))
	after := func(stages int) []route { return routes[stages*(last+1):][:last+1] }
	after(0)[0].reached = true
	for i, node := range order {
		next, later := after(i+1), len(order)-1-i
		for from, begun := range after(i)[:last-later] {
			if !begun.reached {
				continue
			}
			var waits []capacity.Wait
			first := from + 1
			if later > 0 {
				waits = s.waitsFrom(node, from)
			} else if wait, fits := s.wait(node, from, last); fits {
				waits = []capacity.Wait{wait}
				first = last
			}
			for k, wait := range waits[:min(len(waits), last-later-first+1)] {
				sum := begun.wait.Then(wait)
				if wait.Overlapped >= limit || sum.Serial+wait.Overlapped >= seconds {
					break
				}
				to := &next[first+k]
				equal := sum.Serial <= to.wait.Serial*(1+tie) && sum.Overlapped <= to.wait.Overlapped*(1+tie)
				if !to.reached || equal || sum.Serial < to.wait.Serial*(1-tie) {
					*to = route{wait: sum, from: from, reached: true}
				}
			}
		}
	}
	whole := after(len(order))[last]
	if !whole.reached {
		return nil, whole.wait
	}
	ends = make([]int, len(order))
	for i, at := len(order), last; i > 0; i-- {
		ends[i-1] = s.sizes.Ends[at-1]
		at = after(i)[at].from
	}
	return ends, whole.wait
}

// wait is that of a node's stage between two positions, if it fits.
func (s *stageSearch) wait(node, from, to int) (_ capacity.Wait, fits bool) {
	first, end := 0, s.sizes.Ends[to-1]
	if from > 0 {
		first = s.sizes.Ends[from-1]
	}
	if !s.fits(node, first, end) {
		return capacity.Wait{}, false
	}
	return s.pace(node, first, end, s.Model.Filled).Wait(s.Traffic, s.Model.Chunk), true
}

// waitsFrom lists the waits of a node's stages from one position to each later one but the last, as far as they fit.
func (s *stageSearch) waitsFrom(node, from int) []capacity.Wait {
	last := len(s.sizes.Ends)
	if s.waits == nil {
		s.waits = make([][]capacity.Wait, len(s.Nodes)*last)
	}
	row := &s.waits[node*last+from]
	if *row == nil {
		*row = make([]capacity.Wait, 0, last-from)
		for to := from + 1; to < last; to++ {
			wait, fits := s.wait(node, from, to)
			if !fits {
				break
			}
			*row = append(*row, wait)
		}
	}
	return *row
}
