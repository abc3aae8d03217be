package clusterbench

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"tandem/internal/units"
)

// BreakEven compares a series with local prefill.
type BreakEven struct {
	Series
	// Verdict is "always" or "never" faster at the measured lengths, or faster "above" or "below"
	// Tokens, which is interpolated between two of them.
	Verdict string  `json:"faster"`
	Tokens  int     `json:"tokens,omitempty"`
	Speedup float64 `json:"speedup"` // at the longest length, which is Longest
	Longest int     `json:"at_prompt_tokens"`
	// Goodput is the link rate at which moving the KV takes as long as local prefill.
	Goodput float64 `json:"bytes_per_second,omitempty"`
}

// Choice is the source that the scheduler would have taken, and the fastest one.
type Choice struct {
	Node     string `json:"node"`
	Tokens   int    `json:"prompt_tokens"`
	CachedOn string `json:"cached_on,omitempty"` // "": the prompt is cold
	Chosen   Series `json:"chosen"`
	// Estimate and Measured are of Chosen; 0: unknown.
	Estimate float64 `json:"estimate_seconds,omitempty"`
	Measured float64 `json:"measured_seconds,omitempty"`
	Fastest  Series  `json:"fastest"`
	Best     float64 `json:"fastest_seconds"`
}

// closeEnough is the margin within which the scheduler keeps the simpler source.
const closeEnough = 1.1

// conclude moves the rows without a sample to NotMeasured, and derives the rest of the report.
// ended is why the run ended early, or nil.
func (r *Report) conclude(ended error) {
	noTime := cmp.Or(ended, errTimeLimit).Error() // otherwise a pass was skipped because it would not fit
	r.dropEmptyRows(noTime)
	r.judgeMachines(noTime)
	for _, row := range r.TTFT {
		row.Median, row.Estimate = median(row.Samples), median(row.estimates)
	}
	for _, row := range r.Interference {
		var nodes []string
		for _, s := range row.Samples {
			nodes = appendNew(nodes, s.PrefilledOn)
		}
		row.Median = ITLSample{
			Mean:        medianOf(row.Samples, func(s ITLSample) float64 { return s.Mean }),
			Longest:     medianOf(row.Samples, func(s ITLSample) float64 { return s.Longest }),
			TTFT:        medianOf(row.Samples, func(s ITLSample) float64 { return s.TTFT }),
			PrefilledOn: strings.Join(nodes, " or "),
		}
	}
	for _, row := range r.Routing {
		row.Median = RoutingSample{
			FirstTTFT:   medianOf(row.Samples, func(s RoutingSample) float64 { return s.FirstTTFT }),
			LaterTTFT:   medianOf(row.Samples, func(s RoutingSample) float64 { return s.LaterTTFT }),
			CachedShare: medianOf(row.Samples, func(s RoutingSample) float64 { return s.CachedShare }),
			Seconds:     medianOf(row.Samples, func(s RoutingSample) float64 { return s.Seconds }),
		}
	}
	for _, n := range r.Nodes {
		r.findBreakEven(n)
		r.findChoices(n.Name)
	}
	r.Findings = r.findings()
}

func (r *Report) dropEmptyRows(noTime string) {
	if r.Interference == nil {
		r.miss("inter-token latency", noTime)
	}
	if r.Routing == nil {
		r.miss("routing", noTime)
	}
	begun := map[int]bool{}
	for _, row := range r.TTFT {
		begun[row.Tokens] = begun[row.Tokens] || len(row.Samples) > 0 || row.failure != ""
	}
	empty := func(what string, samples int, o outcome) bool {
		if samples == 0 {
			r.miss(what, cmp.Or(o.failure, noTime))
		}
		return samples == 0
	}
	r.TTFT = slices.DeleteFunc(r.TTFT, func(row *TTFTRow) bool {
		what := fmt.Sprintf("%s: %s at %s tokens", row.Node, row.label(), count(row.Tokens))
		if !begun[row.Tokens] {
			what = fmt.Sprintf("prompts of %s tokens", count(row.Tokens))
		}
		return empty(what, len(row.Samples), row.outcome)
	})
	r.Interference = slices.DeleteFunc(r.Interference, func(row *ITLRow) bool {
		return empty(fmt.Sprintf("%s: inter-token latency (%s)", row.Node, row.Mode), len(row.Samples), row.outcome)
	})
	r.Routing = slices.DeleteFunc(r.Routing, func(row *RoutingRow) bool {
		return empty(fmt.Sprintf("routing (%s)", row.Policy), len(row.Samples), row.outcome)
	})
}

// gain is the time that a series saves against local prefill at one length.
type gain struct {
	tokens  int
	seconds float64
}

func (r *Report) findBreakEven(n Node) {
	for _, s := range r.series(n.Name) {
		if s.Source == sourcePrefill {
			continue
		}
		e := BreakEven{Series: s}
		var gains []gain
		for _, tokens := range r.Lengths {
			row, local := r.row(s, tokens), r.row(Series{Node: n.Name, Source: sourcePrefill}, tokens)
			if row == nil || local == nil {
				continue
			}
			gains = append(gains, gain{tokens, local.Median - row.Median})
			e.Longest, e.Speedup = tokens, ratio(local.Median, row.Median)
			if s.From != "" && s.Source != sourceShared {
				e.Goodput = ratio(float64(n.KVBytesPerToken)*float64(tokens), local.Median)
			}
		}
		if len(gains) > 0 {
			e.Verdict, e.Tokens = crossing(gains)
			r.BreakEven = append(r.BreakEven, e)
		}
	}
}

// crossing finds the last change of sign in gains, which are in ascending order of length.
func crossing(gains []gain) (verdict string, tokens int) {
	wins := gains[len(gains)-1].seconds > 0
	for i := len(gains) - 1; i > 0; i-- {
		shorter, longer := gains[i-1], gains[i]
		if shorter.seconds > 0 == wins {
			continue
		}
		share := shorter.seconds / (shorter.seconds - longer.seconds)
		tokens = shorter.tokens + int(math.Round(share*float64(longer.tokens-shorter.tokens)))
		if wins {
			return "above", tokens
		}
		return "below", tokens
	}
	if wins {
		return "always", 0
	}
	return "never", 0
}

// ratio is 0 where a clock was too coarse to measure the divisor.
func ratio(a, b float64) float64 {
	if b <= 0 {
		return 0
	}
	return a / b
}

// findChoices judges the scheduler, for a cold prompt and for one in each peer's cache.
func (r *Report) findChoices(node string) {
	for _, tokens := range r.Lengths {
		r.findChoice(node, tokens, "")
		for _, peer := range r.Nodes {
			if peer.Name != node {
				r.findChoice(node, tokens, peer.Name)
			}
		}
	}
}

func (r *Report) findChoice(node string, tokens int, cachedOn string) {
	var options []*TTFTRow
	var picks []Series
	for _, row := range r.TTFT {
		if row.Node != node || row.Tokens != tokens {
			continue
		}
		if row.holder() == "" || row.holder() == cachedOn {
			options = append(options, row)
		}
		if row.holder() == cachedOn {
			picks = append(picks, row.picks...)
		}
	}
	if len(options) < 2 || len(picks) == 0 {
		return
	}
	best := slices.MinFunc(options, func(a, b *TTFTRow) int { return cmp.Compare(a.Median, b.Median) })
	c := Choice{Node: node, Tokens: tokens, CachedOn: cachedOn, Chosen: mostFrequent(picks), Fastest: best.Series, Best: best.Median}
	if c.Chosen.Source == sourceRemote && c.Chosen.From == cachedOn { // that node sends what it has
		c.Chosen.Source = sourcePeer
	}
	if row := r.row(c.Chosen, tokens); row != nil {
		c.Estimate, c.Measured = row.Estimate, row.Median
	}
	r.Choices = append(r.Choices, c)
}

func mostFrequent(picks []Series) (best Series) {
	votes := map[Series]int{}
	for _, s := range picks {
		if votes[s]++; votes[s] >= votes[best] {
			best = s
		}
	}
	return best
}

// findings are the results in sentences.
func (r *Report) findings() (out []string) {
	for _, n := range r.Nodes {
		out = append(out, r.ttftFinding(n.Name), r.interferenceFinding(n.Name))
	}
	policy := func(name string) int {
		return slices.IndexFunc(r.Routing, func(row *RoutingRow) bool { return row.Policy == name })
	}
	if ours, plain := policy(policyCost), policy(policyPlain); ours >= 0 && plain >= 0 {
		routed, inTurn := r.Routing[ours].Median, r.Routing[plain].Median
		out = append(out, fmt.Sprintf("Later turns of a conversation start after %s with tandem's routing, and after %s with round robin; first turns after %s and %s.",
			units.Latency(routed.LaterTTFT), units.Latency(inTurn.LaterTTFT), units.Latency(routed.FirstTTFT), units.Latency(inTurn.FirstTTFT)))
	}
	judged, good := 0, 0
	for _, c := range r.Choices {
		if c.Measured == 0 {
			continue
		}
		if judged++; c.Measured <= c.Best*closeEnough {
			good++
		}
	}
	if judged > 0 {
		out = append(out, fmt.Sprintf("The scheduler's KV source was within 10 %% of the fastest in %d of %d cases.", good, judged))
	}
	return slices.DeleteFunc(out, func(sentence string) bool { return sentence == "" })
}

// ttftFinding names the fastest row of each source, at the length that has the most rows.
func (r *Report) ttftFinding(node string) string {
	var rows []*TTFTRow
	for _, tokens := range r.Lengths {
		at := slices.DeleteFunc(slices.Clone(r.TTFT), func(row *TTFTRow) bool { return row.Node != node || row.Tokens != tokens })
		if len(at) >= len(rows) {
			rows = at
		}
	}
	if len(rows) == 0 {
		return ""
	}
	slices.SortStableFunc(rows, func(a, b *TTFTRow) int { return cmp.Compare(a.Median, b.Median) })
	var parts []string
	for _, source := range []struct{ name, words string }{
		{sourcePrefill, "with local prefill"}, {sourceRAM, "from RAM"}, {sourceDisk, "from disk"}, {sourcePeer, "from the cache of "}, {sourceRemote, "with prefill on "},
		{sourceShared, "shared with "},
	} {
		if i := slices.IndexFunc(rows, func(row *TTFTRow) bool { return row.Source == source.name }); i >= 0 {
			parts = append(parts, units.Latency(rows[i].Median)+" "+source.words+rows[i].From)
		}
	}
	return fmt.Sprintf("On %s, a prompt of %s tokens takes %s.", node, count(rows[0].Tokens), strings.Join(parts, ", "))
}

func (r *Report) interferenceFinding(node string) string {
	var parts []string
	for _, row := range r.Interference {
		if row.Node != node {
			continue
		}
		gap := units.Latency(row.Median.Mean)
		switch row.Mode {
		case besideNothing:
			parts = append(parts, gap+" alone")
		case besideLocal:
			parts = append(parts, gap+" beside a prefill")
		case besideRemote:
			parts = append(parts, gap+" if "+row.Median.PrefilledOn+" does that prefill")
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return fmt.Sprintf("On %s, a token takes %s.", node, strings.Join(parts, ", "))
}
