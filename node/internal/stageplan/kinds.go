package stageplan

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/scheduler"
)

// Candidate describes a layout to a trial.
func (s Search) Candidate(l Layout) capacity.Candidate {
	if l.Whole {
		return l.whole
	}
	var ids, cuts []string
	for _, st := range l.Stages {
		ids = append(ids, string(st.Node))
		cuts = append(cuts, fmt.Sprintf("%s:%d", st.Node, st.To))
	}
	slices.Sort(ids)
	k := capacity.Kind{Nodes: strings.Join(ids, ","), ExpertCache: l.ExpertCache}
	if l.Mode.IsGroup() {
		k.Group = string(l.Mode)
		cuts = nil
	}
	slots := l.Slots
	if s.Shape.Sequences == 0 && !l.Mode.IsGroup() { // requests share the rows of its slots
		slots = capacity.AutoSlots
	}
	return capacity.Candidate{Kind: k, Rates: capacity.Rates{Decode: l.DecodeRate, Prefill: l.PrefillRate}, Slots: slots, Cuts: strings.Join(cuts, ","), Offloaded: l.Offloaded(), Active: s.Sizes.Active}
}

// Of returns the search for the layouts of a kind, unless --stages or --stage-mode rule it out.
func (s Search) Of(k capacity.Kind) (_ Search, allowed bool) {
	result, _ := s.Measured.Of(k)
	s.cuts = parseCuts(result.Cuts)
	s.Measured = nil
	if k.Nodes == "" {
		return s.Without(func(n scheduler.StageNode) bool { return n.ID != s.Head }), s.Input.Count == 0 && s.Alone != nil
	}
	ids, mode := strings.Split(k.Nodes, ","), scheduler.ModePipeline
	if k.Group != "" {
		mode = scheduler.StageMode(k.Group)
	}
	free := s.Input.Mode == "" || s.Input.Mode == scheduler.ModeAuto
	allowed = (s.Input.Count == 0 || s.Input.Count == len(ids)) && (free || s.Input.Mode == mode)
	s.Input.Count = len(ids)
	s.Input.Mode = mode
	s.kind = k
	return s.Without(func(n scheduler.StageNode) bool { return !slices.Contains(ids, string(n.ID)) }), allowed
}

// parseCuts reads Candidate.Cuts. It returns nil for a group, a whole model, or a damaged text.
func parseCuts(text string) (stages []scheduler.Stage) {
	from := 0
	for stage := range strings.SplitSeq(text, ",") {
		node, end, _ := strings.Cut(stage, ":")
		to, err := strconv.Atoi(end)
		if err != nil || to <= from {
			return nil
		}
		stages = append(stages, scheduler.Stage{Node: member.ID(node), From: from, To: to})
		from = to
	}
	return stages
}

// atMeasuredCuts replaces the new cuts of a plan with those that a trial has measured, if they fit as well.
// The result says nothing about other cuts, and the speeds from which those are predicted may be guesses.
func (s Search) atMeasuredCuts(plan scheduler.StagePlan) scheduler.StagePlan {
	if s.cuts == nil || s.keepsCuts(Layout{StagePlan: plan}) {
		return plan
	}
	in := s.input()
	in.Previous = s.cuts
	in.Model.Cuts = slices.DeleteFunc(slices.Clone(in.Model.Cuts), func(cut int) bool {
		return !slices.ContainsFunc(s.cuts, func(st scheduler.Stage) bool { return st.To == cut })
	})
	measured, err := scheduler.PlanStages(in)
	if err != nil || (Layout{StagePlan: measured}).Offloaded() > (Layout{StagePlan: plan}).Offloaded() {
		return plan
	}
	return measured
}

// Corrected returns the search for the fastest kind that a trial has measured, or else s.
func (s Search) Corrected(need int) Search {
	if len(s.Measured) == 0 {
		return s
	}
	usual, err := s.Decide(need)
	if err != nil {
		return s
	}
	k, better := s.Measured.Fastest(s.Candidate(usual), s.Workload.Traffic, func(k capacity.Kind) (capacity.Candidate, bool) {
		of, allowed := s.Of(k)
		if !allowed {
			return capacity.Candidate{}, false
		}
		l, err := of.Decide(need)
		return s.Candidate(l), err == nil && l.Context >= min(max(need, s.Workload.Context), usual.Context) && !l.evictsMore(usual)
	})
	if better {
		s, _ = s.Of(k)
	}
	return s
}

// A split is not worth a trial if its turn is predicted to take hopeless times as long as the best, and
// slackSeconds more. Those allow for small models, whose predictions are mostly assumed overheads.
const hopeless, slackSeconds = 2.5, 1

// TrialSplits lists the splits that a trial should measure, the most promising first: the planner's choice,
// the best pipelines without each of its nodes and with one more, and the best groups.
func (s Search) TrialSplits(need int) (splits []Layout) {
	s.Measured = nil
	usual, err := s.Decide(need)
	if err != nil {
		return nil
	}
	add := func(s Search, count int, mode scheduler.StageMode) {
		if s.Input.Count != 0 && s.Input.Count != count || s.Input.Mode != mode && s.Input.Mode != "" && s.Input.Mode != scheduler.ModeAuto {
			return
		}
		s.Input.Count = count
		s.Input.Mode = mode
		l, err := s.Choose(need)
		known := func(other Layout) bool { return s.Candidate(other).Kind == s.Candidate(l).Kind }
		if err == nil && len(l.Stages) > 1 && l.Seconds < hopeless*usual.Seconds+slackSeconds && l.Evicts.WantedMs == 0 && len(l.Evicts.Models) <= len(usual.Evicts.Models) &&
			!known(usual) && !slices.ContainsFunc(splits, known) {
			splits = append(splits, l)
		}
	}
	count := max(2, len(usual.Stages))
	for _, mode := range []scheduler.StageMode{scheduler.ModePipeline, scheduler.ModeTensor, scheduler.ModeExperts} {
		add(s, count, mode)
	}
	add(s, count+1, scheduler.ModePipeline)
	for _, st := range usual.Stages {
		if st.Node != s.Head {
			without := s.Without(func(n scheduler.StageNode) bool { return n.ID == st.Node })
			add(without, count, scheduler.ModePipeline)
			add(without, max(2, count-1), scheduler.ModePipeline)
		}
	}
	slices.SortStableFunc(splits, func(a, b Layout) int { return cmp.Compare(a.Seconds, b.Seconds) })
	if !usual.Whole {
		splits = slices.Insert(splits, 0, usual)
	}
	return splits
}
