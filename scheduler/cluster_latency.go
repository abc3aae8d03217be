package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
)

const (
	// replicaGain is the least share by which a replica must bring a model closer to its targets. A
	// target that no replica can meet therefore gets only those that help.
	replicaGain = 0.1
	// concurrencyMax bounds the requests that a prediction spreads over replicas.
	concurrencyMax = 256
)

// Expectation is the forecast for a model.
type Expectation struct {
	Digest      string
	Recent      PlanLoad // its latest requests, which tell their size
	Concurrency int      // the usual number of concurrent requests at this time of day
	// Usual is when its next session should begin, on the node named UsualNode and with prompts of
	// up to UsualTokens; zero: unknown.
	Usual       time.Time
	UsualNode   string
	UsualTokens int
	// LoadUntil is set while it should be loaded for that session. Wake says that this is now worth
	// waking a node, or keeping it awake.
	LoadUntil time.Time
	Wake      bool
}

// ModelForecast is what a plan expects of a model.
type ModelForecast struct {
	Model string    `json:"model"`
	Usual time.Time `json:"usual,omitzero"` // as of an Expectation
	// The means of a request.
	PromptTokens int `json:"prompt_tokens"`
	CachedTokens int `json:"cached_tokens"`
	OutputTokens int `json:"output_tokens"`
	// The latencies of so many concurrent requests on its replicas, or on the best node if it has
	// none. They are 0 until a node has measured the model.
	Concurrency int     `json:"concurrency"`
	Replicas    int     `json:"replicas"`
	TTFTMs      float64 `json:"ttft_ms,omitempty"`
	ITLMs       float64 `json:"itl_ms,omitempty"`
	// Missed says for each target that is not met what would meet it.
	Missed []string `json:"missed,omitempty"`
}

// latencies are the means of some requests, in milliseconds.
type latencies struct{ ttft, itl float64 }

// latencyModel predicts the latencies of one model from a number of concurrent requests. Agents
// wait for each response, so unlike a rate of requests that number does not depend on the replicas.
type latencyModel struct {
	world   *planWorld
	request demand
	target  latencies
}

func (c *cluster) expectation(digest string) Expectation {
	if i := slices.IndexFunc(c.in.Expected, func(e Expectation) bool { return e.Digest == digest }); i >= 0 {
		return c.in.Expected[i]
	}
	return Expectation{}
}

// latencyModel is nil for a model that generates nothing, or whose speed or requests are unknown.
func (c *cluster) latencyModel(digest string) *latencyModel {
	recent := c.expectation(digest).Recent
	if recent.Requests <= 0 || recent.AnswerTokens <= 0 || c.in.TTFTMs <= 0 || c.in.ITLMs <= 0 {
		return nil
	}
	in, slots := &PlanInput{ITLMs: c.in.ITLMs}, 1
	for _, n := range c.hosts {
		speed := cmp.Or(n.file(digest), &ClusterFile{}).Speed
		speed.Name, slots = digest, max(slots, speed.Slots)
		in.Nodes = append(in.Nodes, PlanNode{ID: n.ID, Name: n.Name, State: member.Alive, Model: speed})
	}
	for i := range in.Nodes {
		in.Nodes[i].Model.Slots = cmp.Or(in.Nodes[i].Model.Slots, slots)
	}
	l := &latencyModel{world: newPlanWorld(in), request: demandOf(recent, time.Second), target: latencies{c.in.TTFTMs, c.in.ITLMs}}
	if !slices.ContainsFunc(l.world.nodes, func(n planNode) bool { return !n.guessed }) {
		return nil
	}
	return l
}

// on is the latency of concurrent requests on one node. Those with a slot share each step and wait
// for each other's prefills, and the rest wait for a slot.
func (l *latencyModel) on(id member.ID, requests int) latencies {
	n := &l.world.nodes[slices.IndexFunc(l.world.nodes, func(n planNode) bool { return n.ID == id })]
	running := min(float64(requests), n.slots())
	prefill, decode := n.prefillMs(l.request), l.request.answer*n.itl(running, l.request)
	others := (running - 1) * prefill
	before := others * prefill / (prefill + decode) // the part of their prefills that precedes the first token
	queue := (float64(requests) - running) / running * (prefill + others + decode)
	stepMax := max(decode/l.request.answer, planStepMs) // prefill chunks shrink beside a stream
	return latencies{ttft: queue + before + prefill, itl: min((decode+others-before)/l.request.answer, stepMax)}
}

// cost is what routing minimizes.
func (l *latencyModel) cost(at latencies) float64 {
	return at.ttft + l.request.answer*l.world.weigh(at.itl)
}

// predict gives each request to the replica where it adds the least cost.
func (l *latencyModel) predict(replicas []member.ID, requests int) (mean latencies) {
	requests = min(requests, concurrencyMax)
	counts := make([]int, len(replicas))
	total := func(i, count int) float64 { return float64(count) * l.cost(l.on(replicas[i], max(count, 1))) }
	for range requests {
		best, least := 0, math.Inf(1)
		for i, count := range counts {
			if added := total(i, count+1) - total(i, count); added < least {
				best, least = i, added
			}
		}
		counts[best]++
	}
	for i, count := range counts {
		at, share := l.on(replicas[i], max(count, 1)), float64(count)/float64(requests)
		mean = latencies{mean.ttft + share*at.ttft, mean.itl + share*at.itl}
	}
	return mean
}

// excess is 1 if both targets are met, and otherwise the product of the factors that they are missed by.
func (l *latencyModel) excess(at latencies) float64 {
	return max(1, at.ttft/l.target.ttft) * max(1, at.itl/l.target.itl)
}

// fastest is the measured node on which a single request does best by some measure.
func (l *latencyModel) fastest(measure func(latencies) float64) (best *planNode) {
	for i := range l.world.nodes {
		n := &l.world.nodes[i]
		if !n.guessed && (best == nil || measure(l.on(n.ID, 1)) < measure(l.on(best.ID, 1))) {
			best = n
		}
	}
	return best
}

// latencyTarget is one of the two settings.
type latencyTarget struct {
	setting, phase string
	of             func(latencies) float64
}

var latencyTargets = []latencyTarget{
	{"slo_ttft_ms", "prefill", func(l latencies) float64 { return l.ttft }},
	{"slo_itl_ms", "decode", func(l latencies) float64 { return l.itl }},
}

// remedy says why replicas miss a target and what would meet it; "" if they meet it.
func (l *latencyModel) remedy(t latencyTarget, replicas []member.ID, requests int) string {
	wanted, predicted := t.of(l.target), t.of(l.predict(replicas, requests))
	if predicted <= wanted {
		return ""
	}
	unit := math.Pow(10, max(0, math.Floor(math.Log10(predicted))-1))
	relax := fmt.Sprintf("`tandem cluster set %s %.0f`", t.setting, math.Ceil(predicted/unit)*unit)
	best := l.fastest(t.of)
	if alone := t.of(l.on(best.ID, 1)); alone > wanted {
		return fmt.Sprintf("%s %.0f cannot be met: even alone on %s, a request has %s ms. It takes %s that is %.1f times as fast (a smaller model or a faster GPU), or %s",
			t.setting, wanted, best.Name, milliseconds(alone), t.phase, math.Ceil(10*alone/wanted)/10, relax)
	}
	missed := fmt.Sprintf("%s %.0f is missed with %s ms", t.setting, wanted, milliseconds(predicted))
	for more := 1; more <= min(requests, replicasAdvisedMax); more++ {
		if replicas = append(slices.Clip(replicas), best.ID); t.of(l.predict(replicas, requests)) <= wanted {
			return fmt.Sprintf("%s. It takes %s as fast as on %s, or %s", missed, moreReplicas(more), best.Name, relax)
		}
	}
	return fmt.Sprintf("%s. It takes fewer concurrent requests, or %s", missed, relax)
}

// replicasAdvisedMax bounds the replicas that a remedy proposes.
const replicasAdvisedMax = 12

func moreReplicas(count int) string {
	if count == 1 {
		return "one more replica"
	}
	return fmt.Sprintf("%d more replicas", count)
}

// forecastModels says what the plan means for each model that is expected.
func (c *cluster) forecastModels() {
	seen := map[string]bool{}
	for _, e := range c.in.Expected {
		holder := find(c.hosts, func(n *site) bool { return n.file(e.Digest) != nil })
		if holder == nil || seen[e.Digest] || e.Recent.Requests <= 0 {
			continue
		}
		seen[e.Digest] = true
		mean := func(tokens float64) int { return int(tokens / e.Recent.Requests) }
		f := ModelForecast{Model: holder.file(e.Digest).Name, Usual: e.Usual,
			PromptTokens: mean(e.Recent.PromptTokens), CachedTokens: mean(e.Recent.CachedTokens), OutputTokens: mean(e.Recent.AnswerTokens)}
		var replicas []member.ID
		var running int
		for _, n := range c.nodes {
			if file := n.file(e.Digest); file != nil && file.Slots > 0 {
				replicas, running = append(replicas, n.ID), running+file.Requests
			}
		}
		f.Replicas, f.Concurrency = len(replicas), max(running, e.Concurrency, 1)
		if l := c.latencyModel(e.Digest); l != nil {
			l.describe(&f, replicas)
		}
		c.plan.Forecasts = append(c.plan.Forecasts, f)
	}
	slices.SortStableFunc(c.plan.Forecasts, func(a, b ModelForecast) int { return cmp.Compare(a.Model, b.Model) })
}

func (l *latencyModel) describe(f *ModelForecast, replicas []member.ID) {
	if len(replicas) == 0 {
		replicas = []member.ID{l.fastest(l.cost).ID}
	}
	predicted := l.predict(replicas, f.Concurrency)
	f.TTFTMs, f.ITLMs = math.Ceil(predicted.ttft), math.Ceil(predicted.itl)
	for _, t := range latencyTargets {
		if remedy := l.remedy(t, replicas, f.Concurrency); remedy != "" {
			f.Missed = append(f.Missed, remedy)
		}
	}
}
