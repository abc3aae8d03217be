package stageplan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/scheduler"
)

// desktopBytes of each GPU are left out of FastContext. Reports do not show what other programs hold.
const desktopBytes = 512 << 20

// Rate predicts the layout of a whole model on one node, in the terms of a pipeline. speed is that
// of the node's GPUs, or of its CPU if it has none.
func Rate(r layout.LayoutRequest, l layout.Layout, n scheduler.StageNode, speed capacity.Speed) scheduler.StagePlan {
	st := scheduler.Stage{Node: n.ID, Name: n.Name, To: r.Geometry.Layers, Bytes: l.Memory.Total() + l.Memory.Device}
	if n.GPU && l.Offload.Layers == 0 {
		speed = capacity.Speed{Prefill: min(speed.Prefill, capacity.CPUPrefill), Decode: min(speed.Decode, capacity.CPUDecode)}
	}
	if n.GPU && (l.Offload.Layers <= r.Geometry.Layers || l.Shape.CPUExperts > 0) {
		st.Offloaded = max(1, l.Memory.Weights-r.Geometry.InputBytes)
	}
	rates := r.Pace(l, speed, 0).Rates()
	return scheduler.StagePlan{Stages: []scheduler.Stage{st}, DecodeRate: rates.Decode, PrefillRate: rates.Prefill, Seconds: r.Seconds(l, speed)}
}

// alone is the layout with which the head would serve need by itself: the least one, or the one that it would load.
func (s Search) alone(need int, least bool) (_ Layout, fits bool) {
	head := s.index(s.Head)
	if s.Alone == nil || head < 0 || s.Input.Count != 0 {
		return Layout{}, false
	}
	r := *s.Alone
	r.Need = need
	r.Minimal = least
	r.Traffic = s.Workload.Traffic
	r.Reach = s.Workload.Context
	r.Reload = s.Workload.Reload
	r = layout.Corrected(r)
	if !least {
		r, _ = layout.Growing(r)
	}
	l, candidate, err := r.Planned()
	if err != nil {
		return Layout{}, false
	}
	plan := Rate(r.At(s.depth), l, s.Input.Nodes[head], s.Input.Speed(head))
	candidate.Rates = capacity.Rates{Decode: plan.DecodeRate, Prefill: plan.PrefillRate}
	return Layout{StagePlan: plan, Context: l.Shape.Context, Slots: l.Shape.Sequences, Whole: true, drafts: r.Drafts(l), whole: candidate}, true
}

// Decide is the layout with the shortest wait for a request that needs so many tokens, and for the
// workload: the head by itself, or stages.
func (s Search) Decide(need int) (Layout, error) {
	s = s.covering(need)
	alone, fits := s.alone(need, false)
	if !fits {
		return s.Choose(need)
	}
	usual, split := s.Usual()
	if !split {
		// The head serves short requests best. Only what a long context costs it is a reason to split.
		if alone.Offloaded() <= usual.Offloaded() && alone.drafts == usual.drafts {
			return withReason(alone, usual), nil
		}
		s = s.amongSpare()
	}
	l, err := s.priced(need)
	if err == nil && !split && len(l.Stages) == 1 && l.uses(s.Head) { // by the sizes of stages, the head may seem to hold it
		s.Input.Count = 2
		l, err = s.priced(need)
	}
	if err != nil || len(l.Stages) == 1 && l.uses(s.Head) {
		return withReason(alone, usual), nil
	}
	if l = s.compare(alone, l, need, !split); l.Whole {
		return l, nil
	}
	l = l.finished()
	if _, stages, _ := strings.Cut(l.Reason, ": "); !split {
		l.Reason = fmt.Sprintf("a context of %d tokens: %s", l.Context, stages)
	}
	return l, nil
}

func withReason(l, explained Layout) Layout {
	l.Reason = explained.Reason
	return l
}

// amongSpare is the search for a model that the head otherwise runs alone.
func (s Search) amongSpare() Search {
	s.Input.Mode = scheduler.ModePipeline
	return s.Without(func(n scheduler.StageNode) bool { return s.Needed[n.ID] && n.ID != s.Head })
}

// Usual is the least layout for a short request, and whether it has several nodes. It has no stages if none fits.
func (s Search) Usual() (_ Layout, split bool) {
	s.depth = 0
	s.Workload.Context = 0
	l, err := s.Smallest(0)
	alone, fits := s.alone(0, true)
	switch {
	case !fits:
		return l, len(l.Stages) > 1
	case err != nil || len(l.Stages) == 1: // a model that fits another node whole is copied there instead
		return alone, false
	}
	s.Shape.Context = cmp.Or(s.Shape.Context, l.Context) // so that reloads have no price
	l = s.compare(alone, l, 0, false)
	return l, !l.Whole
}

// Splits reports whether a model is split even for short requests.
func (s Search) Splits() bool {
	_, split := s.Usual()
	return split
}

// compare chooses between the head alone and stages. With change, the head has been serving the model,
// so the stages must also save their start: within a session, and as many turns again as have been long.
func (s Search) compare(alone, stages Layout, need int, change bool) Layout {
	wanted := s.Contexts(need).Floor
	price := s.price(stages, need)
	if change {
		price += stages.StartSeconds / float64(capacity.SessionTurns+s.Workload.Requests)
	}
	if s.keepsCuts(stages) { // its nodes have gained their tenth once, and have its cache
		price -= stages.Cost() - stages.Seconds
	}
	holds := alone.Offloaded() == 0 && !change
	if holds { // a model in demand will evict the stages in return
		price += 2 * stages.Evicts.WantedMs / 1000
	}
	stages.Gain = 1 - price/s.price(alone, need)
	wins := stages.Gain > 0
	switch covers := cmp.Compare(min(stages.Context, wanted), min(alone.Context, wanted)); {
	case covers != 0:
		wins = covers > 0
	case change && stages.Evicts.WantedMs > 0: // the head gets by without that
		wins = false
	case stages.Mode.IsGroup(): // the scheduler offers one only if it decodes faster
	case holds: // idle nodes share the prompts of a whole model, so only faster decoding counts
		wins = wins && stages.DecodeRate/alone.DecodeRate > capacity.SpeedMargin*stages.Cost()/stages.Seconds
	}
	if !wins {
		alone.Reason = alone.Describe() + "; " + alone.Over(&stages.StagePlan)
		return alone
	}
	if !stages.Mode.IsGroup() {
		stages.Reason = withAlternatives(stages.Reason, "; "+stages.Over(&alone.StagePlan))
	}
	return stages
}

// Split is Decide on empty nodes, for a caller that places whole models itself. fitsAlone says that some node holds it.
func (s Search) Split(need int, fitsAlone bool) (_ Layout, split bool, _ error) {
	s.Shape.Sequences = max(s.Shape.Sequences, 1) // automatic slots change no node
	if fitsAlone && s.Input.Count == 0 {
		l, _ := s.Smallest(0) // without stages if it fails
		_, onHead := s.alone(0, true)
		measured := !slices.ContainsFunc(s.Input.Nodes, func(n scheduler.StageNode) bool { return n.Decode == 0 && !n.GPU })
		if !(l.Mode.IsGroup() && measured) && (!MayGain(s.Head, s.Input.Nodes) || !onHead && len(l.Stages) < 2) {
			return Layout{}, false, nil
		}
	}
	l, err := s.Decide(need)
	onlyAsStage := err == nil && !fitsAlone // which need not hold the token embeddings
	return l, !l.Whole && (len(l.Stages) > 1 || onlyAsStage), err
}

// MayGain reports whether a pipeline could beat a head that holds the model. That takes a peer with a GPU,
// or one that was measured as faster than the head's CPU.
func MayGain(head member.ID, nodes []scheduler.StageNode) bool {
	cpu := capacity.CPUDecode
	for i, n := range nodes {
		if isHead := n.ID == head || head == "" && i == 0; isHead && !n.GPU {
			cpu = cmp.Or(n.Decode, cpu)
		}
	}
	return slices.ContainsFunc(nodes, func(n scheduler.StageNode) bool {
		return n.ID != head && (n.GPU || n.Decode > capacity.SpeedMargin*cpu)
	})
}

// FastContext is the longest context with which stages keep most of the speed of a short request, and
// on GPUs all that those hold for it. It is 0 if the model does not fit.
func (s Search) FastContext() int {
	usual, split := s.Usual()
	if len(usual.Stages) == 0 {
		return 0
	}
	if !split {
		s = s.amongSpare()
	}
	s.Input.Residency = nil
	s.Input.Previous = nil
	s.Input.Nodes = slices.Clone(s.Input.Nodes)
	for i := range s.Input.Nodes {
		if n := &s.Input.Nodes[i]; n.GPU {
			n.Memory = max(0, n.Memory-desktopBytes)
		}
	}
	s.Input.NoOffload = s.ExpertBatch == 0 && usual.Offloaded() == 0
	fast := func(context int) bool {
		l, err := s.Plan(context, 1)
		if err != nil || usual.Whole && len(l.Stages) == 1 && l.uses(s.Head) {
			return err == nil && l.Offloaded() == 0
		}
		return capacity.MostSpeed*l.Seconds <= usual.Seconds
	}
	return longest(usual.Context, s.longest(), fast)
}

// GainOver is the share of the wait that a result of Choose saves against a running layout, with the same speeds and workload.
func (l Layout) GainOver(running Layout) float64 {
	s, need := *l.search, l.need
	if l.Mode.IsGroup() || running.Mode.IsGroup() {
		return 1 - min(running.DecodeRate/l.DecodeRate, 1/capacity.SpeedMargin) // the scheduler has weighed them
	}
	running, known := s.retimed(running)
	if !known {
		return 0
	}
	if running.Offloaded() == 0 {
		s = s.recutting(l)
	}
	return 1 - s.price(l, need)/s.price(running, need)
}
