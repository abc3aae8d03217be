package scheduler

import (
	"math"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// Policy decides where a request goes. Errors: *Busy, *NotReadyError,
// *UnknownModelError, *TooLongError.
type Policy func(State, Request) (Decision, error)

// Place is the default policy. It finds the eligible nodes (eligible.go), estimates the cost of each
// (cost.go), and takes the lowest, unless a node that is preferred costs about the same (choose).
func Place(s State, r Request) (Decision, error) {
	s.Tuning = s.Tuning.filled()
	if r.Pooled {
		r.Expected = 0
	} else if r.Expected <= 0 {
		r.Expected = capacity.ResponseTokens
	}
	anywhere := r
	if !r.Pooled { // chargeLeavingHome puts a price on what other policies forbid
		anywhere.Home = nil
	}
	f, err := candidates(&s, &anywhere)
	if err != nil {
		return Decision{}, err
	}
	c := newCosts(&s, &r, f.nodes)
	c.shorten()
	scores := c.all()
	neighbours := c.neighbours()
	bestLater := c.addLaterTurns(scores, neighbours)
	c.chargeLeavingHome(scores)
	c.markAffinity(scores)
	chosen := s.choose(scores, r.Seed)

	// Only the chosen node's ways are kept, so they are computed again.
	n, score := c.nodes[chosen], &scores[chosen]
	score.plans = c.score(n).plans
	d := Decision{Node: score.Node, Source: score.source, Policy: "cost", Fetch: score.plans.chosen().fetches(), Ways: score.plans.ways(),
		EstimateMs: score.firstMs, Queued: c.slotsTaken(n), Cached: score.Cached, Compute: r.Tokens - score.Cached}
	d.Neighbours = neighbours
	d.Prefetch = c.prefetchTarget(scores, chosen, bestLater)
	d.Why = s.explain(&r, f, scores, chosen)
	if d.Prefetch != "" {
		d.Why.Prefetch = s.name(d.Prefetch)
	}
	d.Reason = d.Why.String()
	d.KVReason = d.Why.KV
	d.Scores = merge(scores, f.refused)

	// A shared prefill shortens the estimate, but has no say in the choice.
	alone := score.plans.chosen().Ms
	c.share(n, score.plans)
	d.EstimateMs -= alone - score.plans.chosen().Ms
	return d, nil
}

// conversationUses is the most uses of one prefix that a conversation or a repeated request explains.
// A prefix with more is shared, such as a system prompt.
const conversationUses = 3

// markAffinity marks the candidates with the longest cached prefix, if that is at least half of the
// prompt and is not shared.
func (c *costs) markAffinity(scores []Score) {
	longest, most := &noHolding, 0
	for i := range c.r.Holdings {
		if h := &c.r.Holdings[i]; h.Run > longest.Run {
			longest = h
		}
	}
	for _, n := range c.nodes {
		most = max(most, c.holding(n.at).Run)
	}
	if longest.Uses > conversationUses || 2*c.r.chainTokens(most) < c.r.Tokens {
		return
	}
	for i, n := range c.nodes {
		scores[i].home = scores[i].Cached > 0 && c.holding(n.at).Run == most
	}
}

// choose returns the index of the score to take. Estimates are noisy, so among the nodes that cost about
// as little as the cheapest it prefers, in this order:
//
//  1. one that has the conversation's KV,
//  2. the entry node,
//  3. the one that the seed draws.
//
// It compares what a cost has above the floor, which is the cheapest response. A margin is
// Tuning.Hysteresis and NoiseMs more, and a guessed cost is handicapped by one. The node with the KV is
// also forgiven what an error of Tuning.Stay in its measured rates would explain.
//
// Example: the floor is 1,000, and the entry node is desk. attic is the cheapest, so the others may have
// 2,000 × 1.1 + 2 = 2,202.
//
//	        prefill  decode  queue   cost  above the floor  forgiven                  compared
//	attic     2,000   1,000      0  3,000            2,000                               2,000
//	desk      2,100   1,000      0  3,100            2,100                               2,100
//	shed        500   1,400  1,500  3,400            2,400  250, a quarter of 1,000      2,150
//
// shed has the KV, and is taken. With 100 ms more of queue there, desk would be.
func (s *State) choose(scores []Score, seed uint64) int {
	t, floor := &s.Tuning, decodeFloor(scores)
	cost := func(i int) float64 { return s.handicapped(&scores[i], floor) }
	cheapest := 0
	for i := range scores {
		if cost(i) < cost(cheapest) {
			cheapest = i
		}
	}
	low := cost(cheapest)
	evictsMore := func(i int) bool { return scores[i].EvictMs > t.withMargin(scores[cheapest].EvictMs) } // no preference is worth that

	home := -1
	for i := range scores {
		speedError := t.excess(scores[i].DecodeMs, floor) + t.excess(scores[i].PrefillMs, scores[cheapest].PrefillMs)
		if !scores[i].home || evictsMore(i) || cost(i)-speedError > t.withMargin(low) {
			continue
		}
		if home < 0 || scores[i].Node == s.Entry || scores[home].Node != s.Entry && scores[i].Cost < scores[home].Cost {
			home = i
		}
	}
	if home >= 0 {
		return home
	}

	entry := slices.IndexFunc(scores, func(score Score) bool { return score.Node == s.Entry })
	if entry >= 0 && !evictsMore(entry) && cost(entry) <= t.withMargin(low) {
		return entry
	}

	drawn, lowestDraw := cheapest, uint64(math.MaxUint64)
	for i := range scores {
		tied := cost(i) <= low*1.01+t.NoiseMs/2
		if tied && !evictsMore(i) && draw(seed, scores[i].Node) <= lowestDraw {
			drawn, lowestDraw = i, draw(seed, scores[i].Node)
		}
	}
	return drawn
}

// withMargin is the highest cost that is not clearly worse than ms.
func (t *Tuning) withMargin(ms float64) float64 { return ms*(1+t.Hysteresis) + t.NoiseMs }

// excess is the part of a time above a better one that may be an error of measured rates.
func (t *Tuning) excess(ms, better float64) float64 { return min(max(0, ms-better), better*t.Stay) }

// decodeFloor is what the response costs on any node. Margins apply only to the cost above it.
func decodeFloor(scores []Score) float64 {
	floor := scores[0].DecodeMs
	for i := range scores {
		floor = min(floor, scores[i].DecodeMs)
	}
	return floor
}

// handicapped is the cost that is compared. A node with guessed figures must be better by the margin.
func (s *State) handicapped(score *Score, floor float64) float64 {
	cost := max(0, score.Cost-floor)
	if score.Guessed {
		return s.Tuning.withMargin(cost)
	}
	return cost
}

// draw is a number that a seed gives a node; all bits are mixed.
func draw(seed uint64, id member.ID) uint64 {
	h := seed + 0x9e3779b97f4a7c15
	for _, c := range []byte(id) {
		h = (h ^ uint64(c)) * 0x100000001b3
	}
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// merge joins two lists that are in order.
func merge(a, b []Score) []Score {
	if len(b) == 0 {
		return a
	}
	all := append(a[:len(a):len(a)], b...)
	slices.SortFunc(all, func(a, b Score) int { return compareIDs(a.Node, b.Node) })
	return all
}

// name is what people call a node.
func (s *State) name(id member.ID) string {
	for i := range s.Nodes {
		if s.Nodes[i].ID == id && s.Nodes[i].Name != "" {
			return s.Nodes[i].Name
		}
	}
	return id.Short()
}

func (s *State) node(id member.ID) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].ID == id {
			return &s.Nodes[i]
		}
	}
	return nil
}
