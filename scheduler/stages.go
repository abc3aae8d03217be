package scheduler

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// StagesMax is the most nodes that one model is split across.
const StagesMax = 12

// StageModel is the memory of a model, layer by layer, in bytes.
type StageModel struct {
	Weights []int64 // of each layer
	KV      []int64 // of each layer, for all slots; nil: none
	Input   int64   // embedding tensors, on the first stage
	Output  int64   // output tensors, on the last stage
	Tied    bool    // Input and Output are one tensor where both are on one node
	Buffers int64   // compute buffers of every stage
	Table   int64   // embedding tensors that the first stage only keeps on disk
	// Host is the RAM that each layer takes even on a GPU, such as for logits. Unless it is nil, a
	// GPU stage needs that and its Buffers of StageNode.Offload.
	Host []int64
	// Cuts are the layers at which a stage may start, in ascending order and without 0.
	Cuts []int
	// Activation is what one token sends from a stage to the next.
	Activation int
	// Active is the fraction of the weights that one token reads; 0: all.
	Active float64
	// Experts is the fraction of the weights that are routed experts, which leave a GPU first.
	Experts float64
	// Filled is the fraction of KV that a typical turn reads, and Depth the tokens that it then follows.
	Filled float64
	Depth  int
	// Chunk is the tokens of a prompt that pass through all stages before those overlap; 0: too few to count.
	Chunk int
	// Drafts is set if KV includes a prediction head.
	Drafts bool
	// OffloadBatch is the number of tokens for which a GPU reads offloaded weights once; 0: 512.
	OffloadBatch int
	Group        GroupModel
}

func (m *StageModel) layers() *capacity.Layers {
	return &capacity.Layers{Weights: capacity.Sum(m.Weights), KV: capacity.Sum(m.KV), Host: capacity.Sum(m.Host),
		Table: m.Table, Input: m.Input, Output: m.Output, Buffers: m.Buffers, Tied: m.Tied, Ends: append(slices.Clip(m.Cuts), len(m.Weights))}
}

// Stored is the disk space of the weights of layers [from, to).
func (m *StageModel) Stored(from, to int) int64 { return m.layers().Stored(from, to) }

// EvenStageModel has equal layers with these totals, and may be cut anywhere.
func EvenStageModel(layers int, weights, kv int64) StageModel {
	var m StageModel
	for i := range layers {
		m.Weights, m.KV = append(m.Weights, weights/int64(layers)), append(m.KV, kv/int64(layers))
		if i > 0 {
			m.Cuts = append(m.Cuts, i)
		}
	}
	return m
}

// StageNode is a node that could run a stage.
type StageNode struct {
	ID   member.ID
	Name string
	GPU  bool
	// Memory is free on the node's GPUs, or in RAM if it has none.
	Memory int64
	// Offload is the free RAM of a GPU node, for its buffers and for layers that run on its CPU.
	Offload int64
	// Disk is the space for the weights of its stage; 0: not known.
	Disk int64
	// HasFile is set if no layers have to be sent to it.
	HasFile bool
	// Decode and Prefill are speeds that carry over between models: measured tokens per
	// second times the active weight bytes of the measured model. 0: as slow as the slowest
	// measured node of its kind, or else typical for it.
	Decode, Prefill float64
	// Groups is set if it can be a rank of a group. Engine names the engine that it would use.
	Groups bool
	Engine string
	// FullWindows is set if its release has no compact sliding windows in stages.
	FullWindows bool
}

// StageLink is the network path between two nodes. Zero values stand for 1 GbE.
type StageLink struct {
	RTTMs   float64
	Goodput float64 // bytes per second
}

// StageInput is everything that PlanStages decides from.
type StageInput struct {
	Model StageModel
	Nodes []StageNode
	// Link describes the path between two of Nodes, by index; nil: 1 GbE everywhere.
	Link func(from, to int) StageLink
	// Count is --stages: 0 chooses, 1 forbids a pipeline, more demands so many stages.
	Count int
	// NoOffload keeps the layers of GPU nodes off their CPUs.
	NoOffload bool
	// LeadFirst makes Nodes[0] the first stage of every plan.
	LeadFirst bool
	// Previous is the last pipeline of this model. It is reused while it fits, unless another plan
	// saves its StartSeconds within a session. A spare node takes the place of one that is gone.
	Previous     []Stage
	PreviousMode StageMode
	// Mode is --stage-mode; "" is ModeAuto.
	Mode StageMode
	// Traffic is what plans are timed for.
	Traffic capacity.Traffic
	// PromptRatio stands for a missing Traffic: its uncached prompt tokens for each generated one; 0: as for a coding agent.
	PromptRatio float64
	// Residency is the memory of each of Nodes, then that of other nodes, without the stages that
	// this plan replaces. Plans count what they evict there. nil: all nodes are empty.
	Residency Residency
}

// Stage is a node's part of a model: layers [From, To).
type Stage struct {
	Node      member.ID `json:"node"`
	Name      string    `json:"name"`
	From      int       `json:"from"`
	To        int       `json:"to"`
	Bytes     int64     `json:"bytes"`
	Offloaded int64     `json:"offloaded_bytes,omitempty"` // of Bytes, in the RAM of a GPU node
	Share     int       `json:"share,omitempty"`           // in a group: its units of each layer
}

// takes is the memory of a stage on a node with GPUs, or without.
func (st Stage) takes(model *capacity.Layers, gpu bool) capacity.Space {
	onGPU := st.Bytes - st.Offloaded
	switch {
	case !gpu || onGPU == 0:
		return capacity.Space{Host: st.Bytes}
	case st.Share > 0:
		return capacity.Space{Host: st.Offloaded + model.HostBuffers(st.From, st.To), GPU: onGPU}
	}
	return model.Takes(st.From, st.To, onGPU)
}

// StagePlan says where a model runs. A single stage is the whole model on one node.
type StagePlan struct {
	Stages []Stage   `json:"stages"`
	Mode   StageMode `json:"mode,omitempty"` // set for a group
	// Rival is the plan that a group was preferred to, if it was not demanded.
	Rival *StagePlan `json:"-"`
	// DecodeRate and PrefillRate are estimates for one request at a short context, in tokens
	// per second.
	DecodeRate  float64 `json:"decode_rate"`
	PrefillRate float64 `json:"prefill_rate"`
	Reason      string  `json:"reason"`
	// Seconds is the predicted wait for a turn of the traffic.
	Seconds float64 `json:"-"`
	// StartSeconds is what changing to it takes beside a load: copying layers, and prefilling a
	// conversation again, since cached KV belongs to its cuts. It is 0 for the previous cuts.
	StartSeconds float64 `json:"-"`
	// Evicts is what its stages displace.
	Evicts     Eviction `json:"-"`
	evictsLess bool     // than a faster plan
	avoided    []string // models in demand that a faster plan would have displaced
}

// StageMemoryError reports that the nodes cannot hold a model.
type StageMemoryError struct {
	Need, Free int64
	Missing    int64 // more than Need - Free, as every stage has buffers and whole layers
	Nodes      int
}

func (e *StageMemoryError) Error() string {
	return fmt.Sprintf("%s of memory is missing: the model needs %s plus buffers on every further node, and %s is free on %d usable node(s); add a node, raise --memory-limit, or use a smaller --ctx or quantization",
		binarySize(e.Missing), binarySize(e.Need), binarySize(e.Free), e.Nodes)
}

// stagePenalty is how much faster a plan must be for each additional node that it needs.
const stagePenalty = 0.1

func penalty(stages int) float64 { return 1 + stagePenalty*float64(stages-1) }

// Cost is Seconds, with a tenth more for each further node.
func (p *StagePlan) Cost() float64 { return p.Seconds * penalty(len(p.Stages)) }

// Beats reports whether p is worth changing to from another plan: it gains a tenth, since speeds are not
// known any better, and saves its StartSeconds within a session.
func (p *StagePlan) Beats(other *StagePlan) bool {
	return capacity.SpeedMargin*p.Cost()+p.StartSeconds/capacity.SessionTurns < other.Cost()
}

// PlanStages places a model's layers on the nodes, in the order and with the cuts that have the least
// Cost. A model that the fastest node holds is not split, because idle nodes can share its prompts
// anyway. A group replaces the winner if it is clearly faster.
func PlanStages(in StageInput) (StagePlan, error) {
	if err := in.check(); err != nil {
		return StagePlan{}, err
	}
	s := newStageSearch(in)
	plan, err := s.pipeline()
	return s.withGroups(plan, err, !slices.ContainsFunc(in.Nodes, func(n StageNode) bool { return n.Groups && n.Decode == 0 }))
}

// Retime predicts a pipeline that is running, with the speeds and links of in and the offloaded bytes
// that it has. It returns false if in lacks one of its nodes.
func (in StageInput) Retime(running []Stage) (StagePlan, bool) {
	s := newStageSearch(in)
	var order, ends []int
	for _, st := range running {
		node := s.index(st.Node)
		if node < 0 || st.To > s.layers {
			return StagePlan{}, false
		}
		s.Nodes[node].Memory = s.sizes.Bytes(st.From, st.To) - st.Offloaded
		order = append(order, node)
		ends = append(ends, st.To)
	}
	return s.estimate(order, ends), len(order) > 0
}

func (s *stageSearch) pipeline() (StagePlan, error) {
	if most := len(s.Model.Cuts) + 1; s.Count > most {
		return StagePlan{}, fmt.Errorf("--stages %d: this model has at most %d stage(s); use fewer, or --stages auto", s.Count, most)
	}

	// The best single node is always a candidate, so that the reason can compare it.
	var single, split []StagePlan
	if s.Count <= 1 {
		single = s.search(1, 1, (*StagePlan).Cost)
	}
	if s.Count > 1 || s.Count == 0 && !s.fastestHolds() {
		split = s.search(max(2, s.Count), s.mostStages(), (*StagePlan).Cost)
	}
	plans := slices.Concat(single, split)
	slices.SortStableFunc(plans, func(a, b StagePlan) int { return cmp.Compare(a.Cost(), b.Cost()) })

	previous, reusable := s.previous()
	reused := reusable && (len(plans) == 0 || len(plans[0].Stages) > 1 && !plans[0].Beats(&previous))
	if reused {
		plans = slices.Insert(plans, 0, previous)
	}
	if len(plans) == 0 {
		return StagePlan{}, s.shortage()
	}
	best := s.besideResidents(plans[0], reused)
	best.Reason = s.explain(best, plans)
	return best, nil
}

func (in *StageInput) check() error {
	m := &in.Model
	switch {
	case len(m.Weights) == 0 || m.KV != nil && len(m.KV) != len(m.Weights):
		return fmt.Errorf("the model has weights for %d layers and KV for %d", len(m.Weights), len(m.KV))
	case m.Host != nil && len(m.Host) != len(m.Weights):
		return fmt.Errorf("the model has weights for %d layers and host memory for %d", len(m.Weights), len(m.Host))
	case len(in.Nodes) == 0:
		return errors.New("no node can run this model")
	case in.Count < 0 || in.Count > min(len(in.Nodes), StagesMax):
		return fmt.Errorf("--stages %d: only %d node(s) can run this model; add nodes or use --stages auto", in.Count, min(len(in.Nodes), StagesMax))
	}
	last := 0
	for _, cut := range m.Cuts {
		if cut <= last || cut >= len(m.Weights) {
			return fmt.Errorf("cuts %v: they must ascend within 1 to %d", m.Cuts, len(m.Weights)-1)
		}
		last = cut
	}
	return nil
}

// explain states the choice in one line, with the best of the other plans.
func (s *stageSearch) explain(best StagePlan, plans []StagePlan) string {
	reason := "needs " + binarySize(s.sizes.Bytes(0, s.layers))
	if s.Count > 1 {
		reason = fmt.Sprintf("--stages %d", s.Count)
	}
	reason += ": " + best.Describe()
	if len(best.Evicts.Models) > 0 {
		reason += ", evicts " + best.Evicts.String()
	}
	if len(best.avoided) > 0 {
		reason += ", avoids evicting " + strings.Join(best.avoided, " and ")
	}
	if s.Count == 0 && len(best.Stages) > 1 && !slices.ContainsFunc(plans, func(p StagePlan) bool { return len(p.Stages) == 1 }) {
		reason += "; it fits on no single node"
	}
	for _, other := range plans {
		// Equal nodes are not worth naming, and the same ones only if their better cuts were declined.
		equal := len(other.Stages) == len(best.Stages) && max(other.Seconds, best.Seconds) <= capacity.Free*min(other.Seconds, best.Seconds)
		if !equal && !sameNodes(&other, &best) || capacity.SpeedMargin*other.Seconds < best.Seconds {
			return reason + "; " + best.Over(&other)
		}
	}
	return reason
}

// Over says why p was chosen over another plan.
func (p *StagePlan) Over(other *StagePlan) string {
	var why string
	switch ratio := other.Seconds / p.Seconds; {
	case ratio >= 1.05:
		why = fmt.Sprintf("a turn would take %.1f times as long", ratio)
	case len(other.Stages) > len(p.Stages) && other.Cost() >= p.Cost():
		why = "a further node must gain a tenth"
	case ratio > 0.999:
		why = "it is no faster"
	case p.evictsLess:
		why = "it would evict more"
	case len(p.Stages) == 1 && other.DecodeRate <= capacity.SpeedMargin*penalty(len(other.Stages))*p.DecodeRate:
		why = "it would decode little faster, and idle nodes share the prompts of a whole model"
	default:
		why = fmt.Sprintf("the change would take %.0f s", other.StartSeconds)
	}
	return fmt.Sprintf("not chosen: %s (%s)", other.Describe(), why)
}

// Describe names the nodes, their layers and the predicted rates.
func (p *StagePlan) Describe() string {
	if p.Mode.IsGroup() {
		return p.describeGroup()
	}
	var parts []string
	for _, st := range p.Stages {
		part := fmt.Sprintf("%s layers %d-%d", st.Name, st.From, st.To-1)
		if len(p.Stages) == 1 {
			part = st.Name + " alone"
		}
		if st.Offloaded > 0 {
			part += " (" + binarySize(st.Offloaded) + " on its CPU)"
		}
		parts = append(parts, part)
	}
	return fmt.Sprintf("%s, estimated %.1f tokens/s", strings.Join(parts, ", "), p.DecodeRate)
}

func binarySize(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	case n >= 1<<20:
		return fmt.Sprintf("%.0f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%d KiB", (n+1023)>>10)
}
