package scheduler

import (
	"fmt"
	"slices"
	"time"

	"tandem/internal/reason"
)

// explain says why a node was chosen.
func (s *State) explain(r *Request, f field, scores []Score, chosen int) reason.Reason {
	a := &scores[chosen]
	why := reason.Reason{Node: s.name(a.Node), KV: s.kvSource(r, a), Evicts: a.Evicts, WakeMs: a.wakeMs, LastResort: f.marked,
		Estimate: &reason.Estimate{TTFTMs: a.firstMs, Guessed: a.Guessed}}
	if len(scores) == 1 {
		why.Factor = reason.OnlyWithModel
		if len(f.refused) > 0 {
			why.Factor = reason.OnlyEligible
			why.Detail = s.whyNot(f.refused)
		}
		return why
	}

	// A reader asks first why the request left the entry node, so that is the rival if it could answer.
	b := &scores[runnerUp(scores, chosen)]
	affinity := a.home && a.Cost > b.Cost
	entry := slices.IndexFunc(scores, func(score Score) bool { return score.Node == s.Entry })
	if !affinity && entry >= 0 && entry != chosen {
		b = &scores[entry]
	}
	why.Rival = &reason.Rival{Node: s.name(b.Node), IsEntry: b.Node == s.Entry, TTFTMs: b.firstMs}
	switch {
	case affinity:
		why.Factor = reason.Affinity
	case a.Node == s.Entry && a.Cost > b.Cost:
		why.Factor = reason.NotWorthForwarding
	default:
		why.Factor = s.advantage(a, b)
		if b.EvictMs-a.EvictMs > s.Tuning.NoiseMs {
			why.Rival.Evicts = b.Evicts
			why.Rival.EvictMs = b.EvictMs
		}
	}

	if entry < 0 && !s.node(a.Node).Upstream {
		why.NotLocal = s.cannot(f)
	}
	for _, id := range f.paused {
		if id != s.Entry && !f.marked { // NotLocal and LastResort cover those
			why.Avoided = append(why.Avoided, reason.Excluded{Node: s.name(id), Why: s.node(id).model(r.Model).Faults.String()})
		}
	}
	return why
}

// cannot says why the entry node is no candidate.
func (s *State) cannot(f field) string {
	for _, score := range f.refused {
		if score.Node == s.Entry {
			return score.Why
		}
	}
	return "model not present"
}

// runnerUp is the best of those that were not chosen, or -1.
func runnerUp(scores []Score, chosen int) int {
	best := -1
	for i := range scores {
		if i != chosen && (best < 0 || scores[i].Cost < scores[best].Cost) {
			best = i
		}
	}
	return best
}

// advantage is the term of the cost in which a gains most over b.
func (s *State) advantage(a, b *Score) reason.Factor {
	factor, most := reason.SimilarCost, 0.0
	offer := func(f reason.Factor, gain float64) {
		if gain > most && gain > s.Tuning.NoiseMs/2 {
			factor, most = f, gain
		}
	}
	prompt := b.PrefillMs + b.FetchMs - a.PrefillMs - a.FetchMs
	restoresFaster := a.Cached > 0 && a.Cached == b.Cached && b.FetchMs-a.FetchMs > b.PrefillMs-a.PrefillMs
	if a.Cached > b.Cached || restoresFaster {
		offer(reason.CachedPrefix, prompt)
	} else {
		offer(reason.FasterPrefill, prompt)
	}
	offer(reason.ShorterQueue, b.QueueMs-b.loadMs-b.wakeMs-a.QueueMs+a.loadMs+a.wakeMs)
	if a.wakeMs > 0 {
		offer(reason.WakesSooner, b.wakeMs-a.wakeMs)
	} else if b.wakeMs > 0 {
		offer(reason.RivalAsleep, b.wakeMs+b.loadMs)
	}
	if a.loadMs > 0 {
		offer(reason.LoadsSooner, b.loadMs-a.loadMs)
	} else {
		offer(reason.ModelLoaded, b.loadMs)
	}
	offer(reason.FasterDecode, b.DecodeMs-a.DecodeMs)
	offer(reason.LaterTurns, b.LaterMs-a.LaterMs)
	offer(reason.LessInterference, b.HarmMs-a.HarmMs)
	offer(reason.RivalBusy, b.OthersMs-a.OthersMs)
	offer(reason.RivalPrefills, b.RoleMs-a.RoleMs)
	offer(reason.PopularPrefix, -a.CopyMs)
	offer(reason.LowerLatency, b.ForwardMs-a.ForwardMs)
	// The KV source is stated anyway, so an eviction is the more telling factor.
	if gain := b.EvictMs - a.EvictMs; gain > s.Tuning.NoiseMs && (gain >= most || factor == reason.CachedPrefix) {
		if b.Evicts == "" { // see chargeLeavingHome
			return reason.AtHome
		}
		return reason.RivalEvicts
	}
	return factor
}

// kvSource says where a node gets the prompt's KV; "" if it prefills all of it.
func (s *State) kvSource(r *Request, a *Score) string {
	tier := "engine"
	switch chosen := &a.plans.list[0]; {
	case chosen.Kind == Shared:
		return s.sharedSource(r, chosen)
	case chosen.Kind == Remote:
		return fmt.Sprintf("%d tokens prefilled by %s", chosen.fetch.Blocks*r.BlockTokens, s.name(chosen.From))
	case chosen.Kind == Fetched:
		return fmt.Sprintf("%d tokens fetched from %s", chosen.fetch.Blocks*r.BlockTokens, s.name(chosen.From))
	case a.Cached == 0:
		return ""
	case s.node(a.Node).Upstream:
		tier = "predicted"
	case a.fromDisk > 0 && a.fromDisk >= a.Cached/2:
		tier = "disk"
	case a.fromRAM > 0 && a.fromRAM >= a.Cached/2:
		tier = "RAM"
	case a.predicted > 0 && a.predicted >= a.Cached/2:
		tier = "prefill in progress"
	}
	return fmt.Sprintf("%d/%d tokens cached (%s)", a.Cached, r.Tokens, tier)
}

// explainWay names a node's KV source, alone and with the times of all alternatives; "" if
// there was no choice. The times exclude the node's queue, so they are not TTFTs.
func (s *State) explainWay(r *Request, score *Score) (source, reason string) {
	if score.plans.n < 2 {
		return "", ""
	}
	chosen := &score.plans.list[0]
	source = "local prefill"
	if chosen.Kind != Local {
		source = s.kvSource(r, score)
	}
	if s.Disagg != "" && s.Disagg != DisaggAuto {
		source += fmt.Sprintf(" (--disagg %s)", s.Disagg)
	}
	reason = fmt.Sprintf("%s; KV ready in %s ms", source, milliseconds(chosen.Ms))
	for _, w := range score.plans.list[1:score.plans.n] {
		switch w.Kind {
		case Local:
			reason += fmt.Sprintf(", %s ms with local prefill", milliseconds(w.Ms))
		case Fetched:
			reason += fmt.Sprintf(", %s ms with a fetch from %s", milliseconds(w.Ms), s.name(w.From))
		case Remote:
			reason += fmt.Sprintf(", %s ms with prefill on %s", milliseconds(w.Ms), s.name(w.From))
		case Shared:
			reason += fmt.Sprintf(", %s ms if shared with %s", milliseconds(w.Ms), s.name(w.From))
		}
	}
	return source, reason
}

// explainLinks adds the link's part to each way that moves blocks to the node at a place.
func (c *costs) explainLinks(ways []Way, plans *plans, to int) {
	for i, w := range ways {
		if w.Kind != Fetched && w.Kind != Remote {
			continue
		}
		from := c.s.indexOf(w.From)
		goodput, rttMs := c.links.between(to, from)
		bytes := plans.list[i].fetch.Blocks*c.r.BlockTokens*c.r.BytesPerToken + c.r.StateBytes
		ways[i].LinkMs = rttMs + float64(bytes)/goodput*1000
		ways[i].Goodput = c.links.measured(to, from).goodput
	}
}

func latency(ms float64) string      { return reason.Latency(ms) }
func milliseconds(ms float64) string { return reason.Milliseconds(ms) }
func number(n int) string            { return reason.Number(n) }

func duration(d time.Duration) string {
	if d < time.Second {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}
	return fmt.Sprintf("%d s", int(d.Seconds()))
}
