package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"tandem/internal/capacity"
)

// StageMode is how a model is split across nodes.
type StageMode string

// The modes. In the last two, which are groups, every node computes a share of every layer.
const (
	ModeAuto     StageMode = "auto"
	ModePipeline StageMode = "pipeline"
	ModeTensor   StageMode = "tensor"  // shares of the attention heads and the FFN columns
	ModeExperts  StageMode = "experts" // shares of the experts' columns; the last node has all the rest
)

// IsGroup reports whether all nodes work on each token at once.
func (m StageMode) IsGroup() bool { return m == ModeTensor || m == ModeExperts }

// GroupModel says how a model divides into shares.
type GroupModel struct {
	// TensorUnits and ExpertUnits are the equal parts of which shares are made; 0: the model cannot
	// run in that mode.
	TensorUnits, ExpertUnits int
	KVHeads                  int   // the fewest of a layer; a rank holds whole ones
	ExpertBytes              int64 // of all layers' routed experts
}

const (
	// groupGain is how many times faster than the best other plan a group must be expected to be.
	groupGain = 1.15
	// replanGain is how many times better a group must be to replace the previous one, or a pipeline to evict less.
	replanGain = 1.5
	// GroupBytesMin is the least that a token must read for a group to be chosen automatically.
	GroupBytesMin = 1 << 30

	// A sum interrupts the computation, and passes through the node on its way to the network.
	sumCPUSeconds, sumGPUSeconds = 0.12e-3, 0.2e-3
	sumShare                     = 9.0 / 32 // of the size of an activation
	// The part of a step that does not shrink with a node's share: norms, routers, launches.
	fixedCPU, fixedGPU, fixedExperts = 0.04, 0.1, 0.2
	// In prefill, a main node weighs and adds all outputs of its experts, whatever its share is.
	weighingExperts = 0.15
)

// groupSearch finds the nodes and shares of a group.
type groupSearch struct {
	*stageSearch
	mode  StageMode
	units int
	// Bytes of the layers: in all, in the shares, and of those read for a token.
	all, divided, active, activeDivided float64
}

func (s *stageSearch) groups(mode StageMode) groupSearch {
	g := groupSearch{stageSearch: s, mode: mode, units: s.Model.Group.TensorUnits, all: float64(s.sizes.Weights.Of(0, s.layers))}
	g.active = g.all * positiveOr(s.Model.Active, 1)
	g.divided, g.activeDivided = g.all, g.active
	if mode == ModeExperts {
		g.units, g.divided = s.Model.Group.ExpertUnits, float64(s.Model.Group.ExpertBytes)
		g.activeDivided = max(0, g.active-(g.all-g.divided))
	}
	return g
}

// node is what a node contributes. A helper computes on its CPU, from its RAM.
func (g groupSearch) node(i int, last bool) StageNode {
	n := g.Nodes[i]
	if g.mode == ModeExperts && !last && n.GPU {
		n.GPU, n.Memory, n.Offload, n.Decode, n.Prefill = false, n.Offload, 0, capacity.CPUDecode, capacity.CPUPrefill
	}
	return n
}

// stage is a node's memory for some units; false if that does not fit. Only experts are offloaded.
func (g groupSearch) stage(i, units int, last bool) (Stage, bool) {
	n, share := g.node(i, last), float64(units)/float64(g.units)
	own, kv := int64(share*g.divided), float64(g.sizes.KV.Of(0, g.layers))
	st := Stage{Node: n.ID, Name: n.Name, To: g.layers, Share: units, Bytes: own + g.Model.Buffers}
	var offloadable int64
	switch heads := float64(max(1, g.Model.Group.KVHeads)); {
	case g.mode == ModeTensor:
		st.Bytes += int64(kv * math.Ceil(share*heads) / heads)
		offloadable = int64(share * float64(g.Model.Group.ExpertBytes))
	case last:
		st.Bytes, offloadable = st.Bytes+int64(g.all-g.divided+kv), own
	}
	if last {
		st.Bytes += g.Model.Output
	}
	st.Offloaded = max(0, st.Bytes-n.Memory)
	if n.GPU {
		n.Offload -= g.sizes.HostBuffers(0, g.layers)
	}
	fits := st.Offloaded <= min(n.Offload, offloadable) && (n.Disk == 0 || own <= n.Disk)
	if n.GPU != g.Nodes[i].GPU {
		st.Offloaded = st.Bytes
	}
	return st, fits
}

// seconds is the time of one token in a node's share.
func (g groupSearch) seconds(i, units int, last bool) (decode, prefill float64) {
	n, share := g.node(i, last), float64(units)/float64(g.units)
	var offloaded float64
	if st, _ := g.stage(i, units, last); n.GPU {
		offloaded = float64(st.Offloaded)
	}
	if g.mode == ModeTensor {
		fixed := fixedCPU
		if n.GPU {
			fixed = fixedGPU
		}
		if g.Model.Group.ExpertBytes > 0 {
			fixed += fixedExperts
		}
		share += fixed * (1 - share)
	}
	products := share
	if g.mode == ModeExperts && last {
		products += weighingExperts
	}
	experts := max(1, float64(g.Model.Group.ExpertBytes))
	onCPU := offloaded * max(0, g.active-g.all+experts) / experts
	return (share*g.activeDivided-onCPU)/n.Decode + onCPU/min(n.Decode, capacity.CPUDecode), products*g.activeDivided/n.Prefill + offloaded/(capacity.Chunk*capacity.CopyRate)
}

// divide hands out the units one by one, each to the node that then finishes first; nil if the
// model does not fit.
func (g groupSearch) divide(order []int) []int {
	shares := make([]int, len(order))
	for given := range g.units {
		best, least := -1, math.Inf(1)
		for rank, node := range order {
			last := rank == len(order)-1
			decode, prefill := g.seconds(node, shares[rank]+1, last)
			_, fits := g.stage(node, shares[rank]+1, last)
			if load := decode + g.promptRatio()*prefill; fits && load < least && (given >= len(order) || rank == given) {
				best, least = rank, load
			}
		}
		if best < 0 {
			return nil
		}
		shares[best]++
	}
	return shares
}

// estimate rates a group. Its slowest node and its slowest link set the pace of every layer.
func (g groupSearch) estimate(order, shares []int) (p StagePlan, fits bool) {
	var decode, prefill, rtt, send float64
	pause, main := sumCPUSeconds, len(order)-1
	for rank, node := range order {
		st, fits := g.stage(node, shares[rank], rank == main)
		if !fits {
			return p, false
		}
		p.Stages = append(p.Stages, st)
		d, f := g.seconds(node, shares[rank], rank == main)
		decode, prefill = max(decode, d), max(prefill, f)
		if g.node(node, rank == main).GPU {
			pause = sumGPUSeconds
		}
		for other := range rank {
			var link StageLink
			if g.Link != nil {
				link = g.Link(order[other], node)
			}
			if g.mode == ModeTensor || rank == main {
				rtt, send = max(rtt, positiveOr(link.RTTMs, typicalRTTMs)/1000), max(send, float64(g.Model.Activation)*sumShare/positiveOr(link.Goodput, capacity.LinkGoodput))
			}
		}
	}
	// A rank sends its part to every other, twice a layer. Helpers get a message and return one.
	layers, rest, n := float64(g.layers), g.active-g.activeDivided, g.Nodes[order[main]]
	if send *= float64(main); g.mode == ModeTensor {
		send *= 2
	} else {
		send += send / float64(main)
	}
	decode += layers*(2*pause+rtt+send) + (rest+float64(g.Model.Output))/n.Decode
	prefill += layers*send + rest/n.Prefill

	// Every token is routed in full, while the ranks share the memory traffic of a prompt.
	fixed := capacity.Part{Experts: g.Model.Experts * g.all, Layers: g.layers, Activation: g.Model.Activation}.Pace(n.speed(), 0)
	decode += fixed.Decode
	prefill += fixed.Sustained() / float64(len(order))
	p.Mode, p.DecodeRate, p.PrefillRate = g.mode, 1/decode, 1/prefill

	// The ranks of a tensor group share the attention too.
	attention := capacity.Part{KV: g.Model.Filled * float64(g.sizes.KV.Of(0, g.layers))}
	if g.mode == ModeTensor {
		attention.KV *= p.Fraction(main)
	}
	pace := attention.Pace(n.speed(), 0)
	pace.Decode += decode
	pace.Prefill += prefill
	p.Seconds = pace.Wait(g.Traffic, 0).Seconds()
	p.StartSeconds = g.startSeconds(&p, order, prefill)
	return p, true
}

// usable reports whether nodes can form a group. The ranks of a tensor group must order the rows
// of a batch alike, which only the same engine guarantees.
func (g groupSearch) usable(order []int) bool {
	return len(order) >= 2 && len(order) <= g.units && (g.Count == 0 || len(order) == g.Count) && (!g.LeadFirst || slices.Contains(order, 0)) &&
		!slices.ContainsFunc(order, func(i int) bool {
			return !g.Nodes[i].Groups || g.mode == ModeTensor && g.Nodes[i].Engine != g.Nodes[order[0]].Engine
		})
}

// best tries each node as the last rank, with the fastest and with the largest others.
func (g groupSearch) best() (best StagePlan, found bool) {
	bySize := slices.DeleteFunc(g.largest(), func(i int) bool { return !g.Nodes[i].Groups })
	bySpeed := slices.Clone(bySize)
	slices.SortStableFunc(bySpeed, func(a, b int) int { return cmp.Compare(g.node(b, false).Decode, g.node(a, false).Decode) })
	for _, last := range bySize {
		for _, others := range [][]int{bySpeed, bySize} {
			others = slices.DeleteFunc(slices.Clone(others), func(i int) bool {
				return i == last || g.mode == ModeTensor && g.Nodes[i].Engine != g.Nodes[last].Engine
			})
			for n := range others {
				order := append(others[:n+1:n+1], last)
				if !g.usable(order) {
					continue
				}
				if shares := g.divide(order); shares != nil {
					p, _ := g.estimate(order, shares)
					if g.charge(&p); !found || p.totalCost() < best.totalCost()*(1-1e-9) {
						best, found = p, true
					}
				}
			}
		}
	}
	return best, found
}

// previous rates StageInput.Previous, if it is a group of this mode that is still possible.
func (g groupSearch) previous() (StagePlan, bool) {
	var order, shares []int
	units := 0
	for _, st := range g.Previous {
		node := slices.IndexFunc(g.Nodes, func(n StageNode) bool { return n.ID == st.Node })
		if node < 0 || slices.Contains(order, node) || st.Share < 1 || st.Share > g.units {
			return StagePlan{}, false
		}
		order, shares, units = append(order, node), append(shares, st.Share), units+st.Share
	}
	if g.PreviousMode != g.mode || units != g.units || !g.usable(order) {
		return StagePlan{}, false
	}
	p, fits := g.estimate(order, shares)
	g.charge(&p)
	return p, fits
}

// promptRatio is the uncached prompt tokens of the traffic for each generated one.
func (s *stageSearch) promptRatio() float64 { return s.Traffic.Prompt / max(s.Traffic.Response, 1) }

// withGroups returns a group if StageInput.Mode asks for one or it beats plain, which is the best
// pipeline or single node and may be missing. measured says whether all speeds are known.
func (s *stageSearch) withGroups(plain StagePlan, err error, measured bool) (StagePlan, error) {
	forced, single := s.Mode.IsGroup(), len(plain.Stages) == 1
	modes := []StageMode{s.Mode}
	if !forced {
		large := float64(s.sizes.Weights.Of(0, s.layers))*positiveOr(s.Model.Active, 1) >= GroupBytesMin
		if modes = []StageMode{ModeTensor, ModeExperts}; s.Mode == ModePipeline || s.Count != 0 || !large || single && !measured || err != nil {
			return plain, err
		}
	}
	var best StagePlan
	for _, mode := range modes {
		g := s.groups(mode)
		p, found := g.best()
		if kept, possible := g.previous(); possible && (!found || kept.totalCost() < replanGain*p.totalCost()) {
			p, found = kept, true
		}
		if found && (best.Stages == nil || p.totalCost() < best.totalCost()) {
			best = p
		}
	}
	gain := groupGain
	if best.Mode == s.PreviousMode { // it has been verified, and has the prefix cache
		gain = 1
	}
	switch {
	case best.Stages == nil:
		if forced && err == nil && !single {
			plain.Reason += fmt.Sprintf("; --stage-mode %s does not fit this model on these nodes, which must all run this release", s.Mode)
		}
		return plain, err
	case forced && !single:
		best.Reason = fmt.Sprintf("--stage-mode %s: %s", s.Mode, best.Describe())
	case best.DecodeRate <= plain.DecodeRate || gain*best.totalCost() >= plain.totalCost() || best.Evicts.WantedMs > plain.Evicts.WantedMs:
		plain.Reason += "; not chosen: " + best.Describe() + s.prefillNote(&best, &plain)
		return plain, nil
	default:
		best.Reason = best.Describe() + "; not chosen: " + plain.Describe() + s.prefillNote(&best, &plain)
		best.Rival = &plain
	}
	if len(best.Evicts.Models) > 0 {
		best.Reason += ", evicts " + best.Evicts.String()
	}
	return best, nil
}

func (s *stageSearch) prefillNote(group, plain *StagePlan) string {
	return fmt.Sprintf(" (the group prefills %.1f times as fast, and requests have %.1f uncached prompt tokens for each generated one)",
		group.PrefillRate/plain.PrefillRate, s.promptRatio())
}

func (p *StagePlan) describeGroup() string {
	var parts []string
	for i, st := range p.Stages {
		parts = append(parts, fmt.Sprintf("%s %.0f %%", st.Name, 100*p.Fraction(i)))
	}
	kind, main := "a tensor group of ", len(parts)-1
	if p.Mode == ModeExperts {
		kind, parts = parts[main]+" of the experts, helped by ", parts[:main]
	}
	return fmt.Sprintf("%s%s, estimated %.1f tokens/s", kind, strings.Join(parts, ", "), p.DecodeRate)
}

// Fraction is the share of each layer that a stage computes: 1 in a pipeline.
func (p *StagePlan) Fraction(stage int) float64 {
	units := 0
	for _, st := range p.Stages {
		units += st.Share
	}
	if units == 0 {
		return 1
	}
	return float64(p.Stages[stage].Share) / float64(units)
}

// GainCheck compares the decode steps of a running group with the plan that it was preferred to.
type GainCheck struct {
	Step     time.Duration // of the rival, at a short context
	PerToken time.Duration // what each token of context adds to that

	steps, slower, strikes int
}

const (
	gainWindow  = 48 // steps
	gainStrikes = 2  // windows in a row
)

// Observe takes a decode step over so many tokens of context, and reports whether most steps have
// been no faster than the rival's for a while.
func (c *GainCheck) Observe(took time.Duration, context int) (lost bool) {
	if c.steps++; took >= c.Step+time.Duration(context)*c.PerToken {
		c.slower++
	}
	if c.steps < gainWindow {
		return false
	}
	if c.strikes++; 2*c.slower <= c.steps {
		c.strikes = 0
	}
	c.steps, c.slower = 0, 0
	return c.strikes >= gainStrikes
}
