package scheduler

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tandem/cluster/member"
)

// explain says in one line why a node was chosen: its KV source, the deciding factor if that is
// another one, the TTFT estimates, and the nodes that were ruled out. kv is the first clause.
func (s *State) explain(r *Request, f field, scores []Score, chosen int, kv string) string {
	a := &scores[chosen]
	here := slices.IndexFunc(scores, func(score Score) bool { return score.Node == s.Entry })
	clauses := []string{kv}
	if a.Evicts != "" {
		clauses = append(clauses, "evicts "+a.Evicts)
	}
	if a.wakeMs > 0 {
		clauses = append(clauses, "asleep, wakes in "+latency(a.wakeMs))
	}
	ttft := "estimated TTFT " + latency(a.firstMs)
	if a.Guessed {
		ttft += " (incomplete measurements)"
	}
	if len(scores) == 1 {
		clauses = append(clauses, s.alone(f), ttft)
	} else {
		b := &scores[runnerUp(scores, chosen)]
		affinity := a.home && a.Cost > b.Cost
		if !affinity && here >= 0 && here != chosen {
			b = &scores[here]
		}
		why := s.advantage(a, b)
		if affinity {
			why = "conversation affinity"
		}
		clauses = append(clauses, why, ttft+", "+latency(b.firstMs)+" "+s.where(b))
		if here < 0 && !s.node(a.Node).Upstream {
			clauses = append(clauses, "not local: "+s.cannot(f))
		}
		if !f.marked {
			clauses = append(clauses, s.without(r, f.paused)...)
		}
	}
	if f.marked {
		clauses = append(clauses, "last resort after a recent failure")
	}
	return s.name(a.Node) + ": " + strings.Join(slices.DeleteFunc(clauses, func(c string) bool { return c == "" }), "; ")
}

// alone is for the only candidate.
func (s *State) alone(f field) string {
	if len(f.refused) == 0 {
		return "only node with the model"
	}
	return "only eligible node (" + s.whyNot(f.refused) + ")"
}

// without lists the nodes that are paused after failures.
func (s *State) without(r *Request, paused []member.ID) (clauses []string) {
	for _, id := range paused {
		if id != s.Entry { // cannot covers it
			clauses = append(clauses, fmt.Sprintf("not %s: %v", s.name(id), s.node(id).model(r.Model).Faults))
		}
	}
	return clauses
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

func (s *State) where(score *Score) string {
	if score.Node == s.Entry {
		return "locally"
	}
	return "on " + s.name(score.Node)
}

// advantage names the part in which a wins most over b; "" if that is its KV source, which
// the reason states anyway.
func (s *State) advantage(a, b *Score) string {
	if a.Node == s.Entry && a.Cost > b.Cost {
		return "too little gain from forwarding"
	}
	best, text := 0.0, "similar cost"
	offer := func(gain float64, words string) {
		if gain > best && gain > s.Tuning.NoiseMs/2 {
			best, text = gain, words
		}
	}
	work := b.PrefillMs + b.FetchMs - a.PrefillMs - a.FetchMs
	switch {
	case a.Cached > b.Cached, a.Cached > 0 && a.Cached == b.Cached && b.FetchMs-a.FetchMs > b.PrefillMs-a.PrefillMs:
		offer(work, "")
	default:
		offer(work, "faster prefill")
	}
	offer(b.QueueMs-b.loadMs-b.wakeMs-a.QueueMs+a.loadMs+a.wakeMs, "shorter queue")
	if a.wakeMs > 0 {
		offer(b.wakeMs-a.wakeMs, "wakes sooner")
	} else if b.wakeMs > 0 {
		offer(b.wakeMs+b.loadMs, s.name(b.Node)+" is asleep")
	}
	if a.loadMs > 0 {
		offer(b.loadMs-a.loadMs, "model loads sooner")
	} else {
		offer(b.loadMs, "model is loaded")
	}
	offer(b.DecodeMs-a.DecodeMs, "faster decode")
	offer(b.HarmMs-a.HarmMs, "less interference")
	offer(b.OthersMs-a.OthersMs, s.name(b.Node)+" is busy with other models")
	offer(b.RoleMs-a.RoleMs, s.name(b.Node)+" is a prefill node")
	offer(-a.CopyMs, "replicating a popular prefix")
	offer(b.ForwardMs-a.ForwardMs, "lower network latency")
	if gain := b.EvictMs - a.EvictMs; gain > s.Tuning.NoiseMs {
		evicts := fmt.Sprintf("%s would evict %s (cost %s)", s.name(b.Node), b.Evicts, latency(b.EvictMs))
		if gain >= best || text == "" {
			return evicts
		}
		return text + "; " + evicts
	}
	return text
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

// explainLinks adds the link's part to each way that moves blocks to the node at a place.
func (c *costs) explainLinks(ways []Way, plans *plans, to int) {
	for i, w := range ways {
		if w.Kind != Fetched && w.Kind != Remote {
			continue
		}
		from := slices.IndexFunc(c.s.Nodes, func(n Node) bool { return n.ID == w.From })
		goodput, rttMs := c.links.between(to, from)
		bytes := plans.list[i].fetch.Blocks*c.r.BlockTokens*c.r.BytesPerToken + c.r.StateBytes
		ways[i].LinkMs = rttMs + float64(bytes)/goodput*1000
		ways[i].Goodput = c.links.measured(to, from).goodput
	}
}

func latency(ms float64) string {
	if ms >= 999.5 {
		return fmt.Sprintf("%.1f s", ms/1000)
	}
	return milliseconds(ms) + " ms"
}

// number writes 12345 as 12,345.
func number(n int) string {
	digits := strconv.Itoa(n)
	for at := len(digits) - 3; at > 0 && digits[at-1] != '-'; at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	return digits
}

func milliseconds(ms float64) string {
	ms = max(0, ms)
	if ms < 10 {
		return strings.TrimSuffix(strconv.FormatFloat(ms, 'f', 1, 64), ".0")
	}
	return number(int(ms + 0.5))
}

func duration(d time.Duration) string {
	if d < time.Second {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}
	return fmt.Sprintf("%d s", int(d.Seconds()))
}
