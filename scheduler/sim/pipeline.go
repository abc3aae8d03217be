package sim

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"tandem/internal/capacity"
	"tandem/scheduler"
)

// Pipeline makes a NodeSpec stand for several machines that each run some layers, or a share of all.
type Pipeline struct {
	Plan      scheduler.StagePlan
	slowest   float64 // share of a step's time that the slowest stage takes
	latencyMs float64 // of all hops of a step
	sendMs    float64 // of one token's activations on the slowest link
}

func parseStages(text string) (int, error) {
	if i := slices.Index([]string{"", "auto", "off"}, text); i >= 0 {
		return max(0, i-1), nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > scheduler.StagesMax {
		return 0, fmt.Errorf("%.16q; allowed are auto, off and 1 to %d", text, scheduler.StagesMax)
	}
	return n, nil
}

// arrange parses the nodes, and joins them to one pipeline if none can hold the model or if
// stages demands it.
func (o *Options) arrange(text string, m Model, base NodeSpec, stages int, mode scheduler.StageMode) ([]NodeSpec, error) {
	nodes, err := parseNodes(text, m, base, true)
	if err != nil || stages == 1 || stages == 0 && (len(nodes) == 1 || slices.ContainsFunc(nodes, func(n NodeSpec) bool { return n.KVTokens >= o.BlockTokens })) {
		return ParseNodes(text, m, base)
	}
	context := capacity.ContextTarget
	for _, a := range o.Arrivals {
		context = max(context, a.Input+a.Output)
	}
	in := stageInput(nodes, m, context, stages, o.RTT)
	in.Mode = mode
	plan, err := scheduler.PlanStages(in)
	if err != nil {
		return nil, err
	}
	return []NodeSpec{joinStages(plan, nodes, m, o.RTT)}, nil
}

// activationBytes is one float32 per embedding dimension.
func (m Model) activationBytes() int { return 4 * m.Heads * m.HeadDim }

// memory is what a node has for weights and KV. KVTokens is negative if the weights exceed it.
func (n *NodeSpec) memory(m Model) float64 {
	return m.WeightBytes() + float64(n.KVTokens)*float64(m.KVBytes())
}

func stageInput(nodes []NodeSpec, m Model, context, stages int, rtt time.Duration) scheduler.StageInput {
	in := scheduler.StageInput{Count: stages,
		Model: scheduler.EvenStageModel(m.Layers, int64(m.WeightBytes()), int64(context)*int64(m.KVBytes())),
		Link: func(from, to int) scheduler.StageLink {
			return scheduler.StageLink{RTTMs: inMs(rtt), Goodput: min(nodes[from].LinkBps, nodes[to].LinkBps)}
		}}
	in.Model.Activation, in.Model.Group = m.activationBytes(), scheduler.GroupModel{TensorUnits: m.KVHeads, KVHeads: m.KVHeads}
	in.Model.Chunk = capacity.Chunk
	for i, n := range nodes {
		prefill, decode := n.Engine.Rates()
		in.Nodes = append(in.Nodes, scheduler.StageNode{ID: nodeID(i), Name: n.Name, GPU: true, Groups: true, Memory: int64(n.memory(m)),
			Decode: decode * m.WeightBytes(), Prefill: prefill * m.WeightBytes()})
	}
	return in
}

// joinStages is the node that behaves like a plan. Each stage holds its share of every token's
// KV, so the tightest stage bounds each tier.
func joinStages(plan scheduler.StagePlan, nodes []NodeSpec, m Model, rtt time.Duration) NodeSpec {
	p := &Pipeline{Plan: plan, latencyMs: float64(len(plan.Stages)) * inMs(rtt) / 2}
	all := NodeSpec{Name: "pipeline", Pipeline: p, Slots: nodes[0].Slots, Queue: nodes[0].Queue, Engine: Engine{Doubling: m.doubling()},
		KVTokens: math.MaxInt, RAMTokens: math.MaxInt, DiskTokens: math.MaxInt, HostBps: math.Inf(1), DiskBps: math.Inf(1), LinkBps: math.Inf(1)}
	var compute float64
	group := plan.Mode.IsGroup()
	// The stages of a pipeline take turns, and the slowest rank of a group sets its pace.
	join := func(sum *float64, v float64) {
		if !group {
			v += *sum
		}
		*sum = max(*sum, v)
	}
	for i, st := range plan.Stages {
		n := nodes[slices.IndexFunc(nodes, func(n NodeSpec) bool { return n.Name == st.Name })]
		share := float64(st.To-st.From) / float64(m.Layers) * plan.Fraction(i)
		join(&compute, share/n.Engine.ComputeRate)
		p.slowest = max(p.slowest, share/n.Engine.ComputeRate)
		join(&all.Engine.WeightsMs, share*n.Engine.WeightsMs)
		join(&all.Engine.ContextMs, share*n.Engine.ContextMs)
		all.KVTokens = min(all.KVTokens, int((n.memory(m)/share-m.WeightBytes())/float64(m.KVBytes())))
		all.RAMTokens, all.DiskTokens = min(all.RAMTokens, int(float64(n.RAMTokens)/share)), min(all.DiskTokens, int(float64(n.DiskTokens)/share))
		all.HostBps, all.DiskBps, all.LinkBps = min(all.HostBps, n.HostBps/share), min(all.DiskBps, n.DiskBps/share), min(all.LinkBps, n.LinkBps)
	}
	all.Engine.ComputeRate, p.slowest = 1/compute, p.slowest/compute
	p.sendMs = float64(m.activationBytes()) / all.LinkBps * 1000
	if group { // the planner's estimates hold what the sums add
		prefill, decode := all.Engine.Rates()
		p.sendMs = max(0, 1000/plan.PrefillRate-1000/prefill)
		p.latencyMs = max(0, 1000/plan.DecodeRate-1000/decode-p.sendMs)
	}
	return all
}

// stepMs is the time between two tokens of a stream. Streams are divided into one group per
// stage; a group passes all stages and links, and the slowest of those serves every group.
// A prefill chunk that another one follows costs only the slowest stage or link.
func (p *Pipeline) stepMs(n *node, prompt, streams int, attention, context float64) float64 {
	if p.Plan.Mode.IsGroup() {
		return n.computeMs(prompt, streams, attention, context) + float64(prompt+streams)*p.sendMs + p.latencyMs
	}
	stages := len(p.Plan.Stages)
	groups := 1
	if prompt == 0 {
		groups = min(stages, streams)
		streams, context = (streams+groups-1)/groups, context/float64(groups)
	}
	compute, send := n.computeMs(prompt, streams, attention, context), float64(prompt+streams)*p.sendMs
	bottleneck := float64(groups) * max(compute*p.slowest, send)
	if prompt > 0 && !slices.ContainsFunc(n.pieces, func(c piece) bool { return c.t.have+c.tokens == c.t.prompt }) {
		return bottleneck
	}
	return max(bottleneck, compute+float64(stages-1)*send+p.latencyMs)
}
