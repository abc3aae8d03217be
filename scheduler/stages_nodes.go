package scheduler

import (
	"cmp"
	"math"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// typicalRTTMs is that of a link that was not measured.
const typicalRTTMs = 0.3

// stageSearch is the state of PlanStages. This file says what its nodes hold and how long they take.
type stageSearch struct {
	StageInput
	sizes  *capacity.Layers
	layers int
	waits  [][]capacity.Wait // see waitsFrom
}

func newStageSearch(in StageInput) *stageSearch {
	s := &stageSearch{StageInput: in, sizes: in.Model.layers(), layers: len(in.Model.Weights)}
	s.Traffic = in.Traffic.OrTypical()
	if in.PromptRatio > 0 && in.Traffic == (capacity.Traffic{}) {
		s.Traffic.Prompt = in.PromptRatio * s.Traffic.Response
	}
	// Prompts vary, so some overlap even if the mean one is too short. Equal nodes thus keep equal cuts.
	s.Model.Chunk = min(in.Model.Chunk, int(s.Traffic.Prompt/2))
	if in.Model.Drafts {
		s.Traffic.Response /= capacity.DraftGain
	}
	s.Nodes = slices.Clone(in.Nodes)
	for i := range s.Nodes {
		n := &s.Nodes[i]
		speed := in.Speed(i)
		n.Decode = speed.Decode
		n.Prefill = speed.Prefill
		n.Memory = max(n.Memory, 0)
		n.Offload = max(n.Offload, 0)
	}
	return s
}

// assumedSpeed is that of a node which was not measured. A measured node without a dedicated GPU may be a
// Mac, so it can only lower what is assumed of a CPU.
func (in *StageInput) assumedSpeed(gpu bool) capacity.Speed {
	var slowest capacity.Speed
	if !gpu {
		slowest = capacity.Speed{Prefill: capacity.CPUPrefill, Decode: capacity.CPUDecode}
	}
	for _, n := range in.Nodes {
		if n.GPU == gpu && n.speed().Known() && (!slowest.Known() || n.speed().Turn() > slowest.Turn()) {
			slowest = n.speed()
		}
	}
	return cmp.Or(slowest, capacity.Speed{Prefill: capacity.GPUPrefill, Decode: capacity.GPUDecode})
}

// Speed is what plans assume of one of the nodes.
func (in StageInput) Speed(node int) capacity.Speed {
	n, assumed := in.Nodes[node], in.assumedSpeed(in.Nodes[node].GPU)
	return capacity.Speed{Prefill: positiveOr(n.Prefill, assumed.Prefill), Decode: positiveOr(n.Decode, assumed.Decode)}
}

func (n *StageNode) speed() capacity.Speed {
	return capacity.Speed{Prefill: n.Prefill, Decode: n.Decode}
}

func positiveOr(v, fallback float64) float64 {
	if v > 0 && !math.IsInf(v, 0) {
		return v
	}
	return fallback
}

func (s *stageSearch) index(id member.ID) int {
	return slices.IndexFunc(s.Nodes, func(n StageNode) bool { return n.ID == id })
}

// fits reports whether a node holds layers [from, to) in its memory, and on its disk. A node that
// runs all layers may already have their file.
func (s *stageSearch) fits(node, from, to int) bool {
	n := &s.Nodes[node]
	if s.sizes.Bytes(from, to) > s.capacity(node) {
		return false
	}
	if n.Disk > 0 && to-from < s.layers && s.sizes.Stored(from, to) > n.Disk {
		return false
	}
	return !n.GPU || s.sizes.Takes(from, to, n.Memory).Host <= n.Offload
}

// capacity is the bytes of a node's largest stage. A GPU stage has buffers in RAM too, and a GPU without
// room for them is left out.
func (s *stageSearch) capacity(node int) int64 {
	n := &s.Nodes[node]
	if n.GPU && n.Offload < s.sizes.HostBuffers(0, 0) {
		return 0
	}
	if s.NoOffload {
		return n.Memory
	}
	return max(n.Memory+max(0, n.Offload-s.Model.Buffers), n.Offload)
}

// largest lists up to StagesMax nodes by capacity, after the lead node if there is one.
func (s *stageSearch) largest() []int {
	nodes := s.ranked(func(node int) float64 { return float64(s.capacity(node)) })
	return nodes[:min(len(nodes), StagesMax)]
}

// ranked lists the nodes with any capacity, the best first, after the lead node if there is one.
// Their order in the input does not matter.
func (s *stageSearch) ranked(merit func(node int) float64) (nodes []int) {
	for i := range s.Nodes {
		if s.LeadFirst && i == 0 || s.capacity(i) > 0 {
			nodes = append(nodes, i)
		}
	}
	slices.SortFunc(nodes, func(a, b int) int {
		x, y := &s.Nodes[a], &s.Nodes[b]
		return cmp.Or(prefer(s.LeadFirst && a == 0, s.LeadFirst && b == 0), cmp.Compare(merit(b), merit(a)),
			cmp.Compare(y.Memory, x.Memory), cmp.Compare(x.Name, y.Name), cmp.Compare(x.ID, y.ID))
	})
	return nodes
}

// mostStages is the largest number of stages that a plan may have.
func (s *stageSearch) mostStages() int { return cmp.Or(s.Count, min(len(s.sizes.Ends), StagesMax)) }

// fastestHolds reports whether a node that decodes as fast as any has the memory for the whole model.
func (s *stageSearch) fastestHolds() bool {
	nodes := s.ranked(func(node int) float64 { return s.Nodes[node].Decode })
	if s.LeadFirst || len(nodes) == 0 {
		return len(nodes) > 0 && s.holds(0)
	}
	return slices.ContainsFunc(nodes, func(node int) bool { return s.Nodes[node].Decode == s.Nodes[nodes[0]].Decode && s.holds(node) })
}

func (s *stageSearch) holds(node int) bool {
	return s.sizes.Bytes(0, s.layers) <= s.Nodes[node].Memory && s.fits(node, 0, s.layers)
}

// pace times layers [from, to) on a node, with so large a fraction of their KV filled. What exceeds its
// GPUs is experts, as long as those suffice, and otherwise whole layers.
func (s *stageSearch) pace(node, from, to int, filled float64) capacity.Pace {
	n, active := &s.Nodes[node], positiveOr(s.Model.Active, 1)
	weights := float64(max(1, s.sizes.Weights.Of(from, to)))
	p := capacity.Part{Weights: active * weights, KV: filled * float64(s.sizes.KV.Of(from, to)),
		Experts: s.Model.Experts * weights, Layers: to - from, Activation: s.Model.Activation}
	if to == s.layers {
		p.Output = float64(s.Model.Output)
	}
	bytes := s.sizes.Bytes(from, to)
	switch offloaded, experts := float64(bytes-n.Memory), s.Model.Experts; {
	case offloaded <= 0:
	case offloaded <= experts*weights:
		p.OnCPU = offloaded * max(0, active-(1-experts)) / experts
		p.Copied = offloaded
	case s.Model.Host != nil: // the output layer leaves first
		layers := float64(s.sizes.Takes(from, to, n.Memory).Host-s.sizes.HostBuffers(from, to)) - p.Output
		share := min(1, max(0, layers)/(weights+float64(s.sizes.KV.Of(from, to))))
		p.OnCPU = p.Output + share*(p.Weights+p.KV)
		p.Copied = share * weights
	default:
		share := offloaded / float64(bytes)
		p.OnCPU = share * (p.Weights + p.Output + p.KV)
		p.Copied = share * weights
	}
	return p.Pace(n.speed(), s.Model.OffloadBatch)
}

func (s *stageSearch) link(from, to int) StageLink {
	var link StageLink
	if s.Link != nil {
		link = s.Link(from, to)
	}
	return StageLink{RTTMs: positiveOr(link.RTTMs, typicalRTTMs), Goodput: positiveOr(link.Goodput, capacity.LinkGoodput)}
}

// hop times the link after a stage of a pipeline. The last stage returns only the sampled token.
func (s *stageSearch) hop(order []int, stage int) (p capacity.Pace) {
	if len(order) == 1 {
		return p
	}
	link := s.link(order[stage], order[(stage+1)%len(order)])
	if stage < len(order)-1 {
		p.Prefill = float64(s.Model.Activation) / link.Goodput
	}
	p.Decode = link.RTTMs/2000 + p.Prefill
	return p
}

// estimate predicts the plan whose stages end at these layers.
func (s *stageSearch) estimate(order, ends []int) (p StagePlan) {
	var wait, prompt capacity.Wait
	var token, slowest float64
	from := 0
	for i, node := range order {
		n, bytes := &s.Nodes[node], s.sizes.Bytes(from, ends[i])
		p.Stages = append(p.Stages, Stage{Node: n.ID, Name: n.Name, From: from, To: ends[i], Bytes: bytes, Offloaded: max(0, bytes-n.Memory)})
		short, hop := s.pace(node, from, ends[i], 0), s.hop(order, i)
		wait = wait.Then(s.pace(node, from, ends[i], s.Model.Filled).Wait(s.Traffic, s.Model.Chunk)).Then(hop.Wait(s.Traffic, s.Model.Chunk))
		token += short.Decode + hop.Decode
		slowest = max(slowest, short.Sustained(), hop.Sustained())
		prompt = prompt.Then(short.Prompt(s.Model.Chunk)).Then(hop.Prompt(s.Model.Chunk))
		from = ends[i]
	}
	p.DecodeRate = 1 / token
	p.PrefillRate = capacity.TurnPrefill / prompt.Seconds()
	p.Seconds = wait.Seconds()
	p.StartSeconds = s.startSeconds(&p, order, slowest)
	return p
}

// startSeconds is StagePlan.StartSeconds for a plan on these nodes, which takes so long for a token of a long prompt.
func (s *stageSearch) startSeconds(p *StagePlan, order []int, prefill float64) (seconds float64) {
	source := slices.IndexFunc(s.Nodes, func(n StageNode) bool { return n.HasFile })
	if source < 0 {
		source = order[0]
	}
	var changed bool
	for i, st := range p.Stages {
		same := func(old Stage) bool {
			return old.Node == st.Node && old.From == st.From && old.To == st.To && old.Share == st.Share
		}
		if slices.ContainsFunc(s.Previous, same) {
			continue
		}
		changed = true
		if order[i] != source && !s.Nodes[order[i]].HasFile {
			seconds += p.Fraction(i) * float64(s.sizes.Stored(st.From, st.To)) / s.link(source, order[i]).Goodput
		}
	}
	if changed {
		seconds += float64(cmp.Or(s.Model.Depth, capacity.ContextTarget)) * prefill
	}
	return seconds
}

// previous rates StageInput.Previous, if it is still possible.
func (s *stageSearch) previous() (StagePlan, bool) {
	var order, ends []int
	from := 0
	for _, st := range s.Previous {
		node := s.index(st.Node)
		if node < 0 {
			node = s.spare(order)
		}
		if node < 0 || slices.Contains(order, node) || st.From != from || st.To <= from || !slices.Contains(s.sizes.Ends, st.To) ||
			!s.fits(node, from, st.To) {
			return StagePlan{}, false
		}
		order, ends, from = append(order, node), append(ends, st.To), st.To
	}
	if from != s.layers || len(order) < 2 || s.Count != 0 && s.Count != len(order) || s.LeadFirst && order[0] != 0 {
		return StagePlan{}, false
	}
	return s.estimate(order, ends), true
}

// spare is the node with the largest GPU, or else the most RAM, that is neither taken nor a previous stage; -1 if there is none.
func (s *stageSearch) spare(taken []int) int {
	unused := slices.DeleteFunc(s.largest(), func(node int) bool {
		return slices.Contains(taken, node) || slices.ContainsFunc(s.Previous, func(st Stage) bool { return st.Node == s.Nodes[node].ID })
	})
	if len(unused) == 0 {
		return -1
	}
	return slices.MinFunc(unused, func(a, b int) int {
		return cmp.Or(prefer(s.Nodes[a].GPU, s.Nodes[b].GPU), cmp.Compare(s.Nodes[b].Memory, s.Nodes[a].Memory))
	})
}

// shortage counts as missing what the largest nodes lack when each is filled in turn.
func (s *stageSearch) shortage() error {
	nodes := s.largest()
	nodes = nodes[:min(len(nodes), s.mostStages())]
	e := &StageMemoryError{Need: s.sizes.Bytes(0, s.layers), Nodes: len(nodes)}
	for _, node := range nodes {
		e.Free += s.capacity(node)
	}
	for s.Count == 0 && len(nodes) > 1 && s.capacity(nodes[len(nodes)-1]) <= s.Model.Buffers {
		nodes = nodes[:len(nodes)-1]
	}
	from, next := 0, 0
	for i, node := range nodes {
		free, last := s.capacity(node), len(s.sizes.Ends)-len(nodes)+i
		for next < last && (i == len(nodes)-1 || s.sizes.Bytes(from, s.sizes.Ends[next+1]) <= free) {
			next++
		}
		e.Missing += max(0, s.sizes.Bytes(from, s.sizes.Ends[next])-free)
		from, next = s.sizes.Ends[next], next+1
	}
	if e.Missing == 0 { // too few nodes have any free memory
		e.Missing = max(e.Need-e.Free, s.sizes.Bytes(0, s.sizes.Ends[0]))
	}
	return e
}
