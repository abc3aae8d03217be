package calc

import (
	"cmp"
	"fmt"
	"sort"

	"tandem/internal/linkmodel"
	"tandem/internal/sharing"
)

// Link is a wire between two boxes.
type Link struct {
	Name    string  // "" or what it is between
	Gbit    float64 // its rate; 0: not known
	Goodput float64 // bytes/s of KV; 0: typical for Gbit
	RTTMs   float64 // 0: typical for Gbit
	Basis   string  // where Goodput is from, if given
}

// StandardGbit are the rates that are shown if nobody asks for others.
var StandardGbit = []float64{1, 2.5, 10, 25, 100, 400}

// resolve fills in what a link does not say.
func (l Link) resolve() Link {
	typical := linkmodel.For(l.Gbit)
	if l.Goodput == 0 {
		l.Goodput, l.Basis = typical.Goodput, typical.Basis
	}
	l.RTTMs = cmp.Or(l.RTTMs, typical.RTTMs)
	return l
}

// startMs is what a transfer takes beside its bytes: a round trip and what both ends do
// before the first byte, which is at most that for a connection that stands.
const startMs = 2

// LinkReport is what KV takes over one link. Times are of the whole prompt.
type LinkReport struct {
	Name       string  `json:"name,omitempty"`
	Gbit       float64 `json:"gbit,omitempty"`
	Goodput    float64 `json:"goodput"`              // bytes/s
	Efficiency float64 `json:"efficiency,omitempty"` // goodput by rate
	Basis      string  `json:"basis"`
	RTTMs      float64 `json:"rtt_ms"`

	Seconds       float64 `json:"seconds"`        // by the formula
	EngineSeconds float64 `json:"engine_seconds"` // what this program moves

	// PrefillRateMax is the rate in tokens/s up to which the link keeps up with a box
	// that computes: below it, fetching is faster than computing.
	PrefillRateMax float64 `json:"prefill_rate_max"`
	// BreakEvenTokens is the shortest prompt that is fetched faster than it is computed,
	// by the bytes that this program moves; nil: none up to the context, or no rate is
	// known.
	BreakEvenTokens *int   `json:"break_even_tokens"`
	Verdict         string `json:"verdict,omitempty"`
	// SharedSpeedup is that of a cold prompt if two equal nodes share its prefill; 0: they would not,
	// or no rate is known.
	SharedSpeedup float64 `json:"shared_speedup,omitempty"`
}

// transfer is the time of some bytes in seconds.
func (l Link) transfer(bytes float64) float64 {
	return (l.RTTMs+startMs)/1000 + bytes/l.Goodput
}

// report works out one link.
func (l Link) report(q *Question, s kvSize) LinkReport {
	l = l.resolve()
	r := LinkReport{Name: l.Name, Gbit: l.Gbit, Goodput: l.Goodput, Basis: l.Basis, RTTMs: l.RTTMs,
		Seconds: l.transfer(s.at(q.Tokens)), EngineSeconds: l.transfer(s.engineAt(q.Tokens))}
	if l.Gbit > 0 {
		r.Efficiency = l.Goodput / (l.Gbit * 1e9 / 8)
	}
	if _, _, each := s.perToken(); each > 0 {
		r.PrefillRateMax = l.Goodput / each
	}
	if q.PrefillRate == 0 {
		return r
	}
	r.SharedSpeedup = l.sharedSpeedup(q, s)
	most := max(q.Context, q.Tokens)
	// Computing grows with the tokens and fetching begins with a fixed part, so that once
	// fetching is faster it stays so.
	n := 1 + sort.Search(most, func(i int) bool { return l.transfer(s.engineAt(i+1)) < float64(i+1)/q.PrefillRate })
	compute := float64(q.Tokens) / q.PrefillRate
	switch {
	case n == 1:
		r.BreakEvenTokens = &n
		r.Verdict = "fetch: faster at any length"
	case n <= most:
		r.BreakEvenTokens = &n
		r.Verdict = fmt.Sprintf("fetch prompts of %d tokens or more", n)
	default:
		r.Verdict = "compute: the link is slower than local prefill"
	}
	if n > q.Tokens && n <= most {
		r.Verdict += fmt.Sprintf("; prefill of %d tokens takes %s", q.Tokens, seconds(compute))
	}
	return r
}

// checkpointTokens is the distance between the checkpoints of the published hybrid models.
const checkpointTokens = 8192

func (l Link) sharedSpeedup(q *Question, s kvSize) float64 {
	m, ms := s.model, float64(q.Tokens)/q.PrefillRate*1000
	_, _, rowBytes := s.perToken()
	plan, ok := sharing.Prefill{Engine: sharing.Engine{Layers: len(m.Layers), Width: m.Embedding, Batch: q.MicroBatch, StateEvery: checkpointTokens},
		Tokens: q.Tokens, RowBytes: int(rowBytes), StateBytes: int(m.stateBytes()), OwnMs: ms, HelperMs: ms, WaitMs: l.RTTMs, Goodput: l.Goodput}.Plan()
	if !ok || !sharing.Pays(plan.Ms, ms) {
		return 0
	}
	return ms / plan.Ms
}

// seconds writes a time for people.
func seconds(s float64) string {
	switch {
	case s < 0.001:
		return fmt.Sprintf("%.0f us", s*1e6)
	case s < 1:
		return fmt.Sprintf("%.3g ms", s*1000)
	case s < 100:
		return fmt.Sprintf("%.3g s", s)
	}
	return fmt.Sprintf("%.0f s", s)
}

// Links are links of some rates; of none, those of StandardGbit.
func Links(gbit []float64) []Link {
	if len(gbit) == 0 {
		gbit = StandardGbit
	}
	out := make([]Link, len(gbit))
	for i, g := range gbit {
		out[i].Gbit = g
	}
	return out
}
