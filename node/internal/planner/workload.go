package planner

import (
	"cmp"
	"math"
	"slices"
	"sync"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
)

// worksMax bounds the models that a node tells of.
const worksMax = 64

// Workload counts requests, and how far estimates were from what came.
type Workload struct {
	mu      sync.Mutex
	byModel map[string]*reports.Work // by name
	missed  [estimatesKept]float64
	shares  [estimatesKept]float64
	count   int
}

// estimatesKept is over how many requests the quantiles of errors are.
const estimatesKept = 1024

// RecordRequest counts a request that was answered.
func (l *Workload) RecordRequest(r contract.RequestRecord) {
	if r.CompletionTokens == 0 || r.PromptTokens == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.ofLocked(r.Model)
	if w == nil {
		return
	}
	w.Requests++
	w.Prompt += float64(r.PromptTokens)
	w.Cached += float64(r.CachedTokens)
	w.Answer += float64(r.CompletionTokens)
	if r.TTFT > 0 {
		w.TTFTMs += proc.Milliseconds(r.TTFT)
		w.TTFTs++
	}
	w.ITLMs += proc.Milliseconds(r.Intervals.Sum)
	w.ITLs += float64(r.Intervals.Total())
}

// ofLocked are the counters of a model; nil: there are too many.
func (l *Workload) ofLocked(model string) *reports.Work {
	if l.byModel == nil {
		l.byModel = map[string]*reports.Work{}
	}
	w := l.byModel[model]
	if w == nil && len(l.byModel) < worksMax {
		w = &reports.Work{}
		l.byModel[model] = w
	}
	if w != nil {
		w.Digest = "" // the name may mean another file by now
	}
	return w
}

func (l *Workload) setDigest(model, digest string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byModel[model].Digest = digest
}

// RecordPrefill counts what of a prompt that was computed for another node was there: the node
// that it came in at counts none of it as cached.
func (l *Workload) RecordPrefill(model string, r engine.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.ofLocked(model); w != nil {
		w.Cached += float64(r.CachedTokens)
	}
}

// Work are the counters by digest; models whose digest is not known yet come later.
func (p *Planner) Work() []reports.Work {
	l := p.Workload
	l.mu.Lock()
	names := map[string]reports.Work{}
	for name, w := range l.byModel {
		names[name] = *w
	}
	l.mu.Unlock()
	var out []reports.Work
	for name, w := range names {
		// Resolving a name reads the model directories, and a report is made ten times a second.
		if w.Digest == "" {
			t, _ := p.resolve(name) // without a digest, the next report tries again
			w.Digest = t.Digest
			l.setDigest(name, t.Digest)
		}
		if w.Digest != "" {
			out = append(out, w)
		}
	}
	slices.SortFunc(out, func(a, b reports.Work) int { return cmp.Compare(a.Digest, b.Digest) })
	return out
}

// EstimatorError is how far the expected times to the first token were from what came,
// over the last requests that were placed by cost.
type EstimatorError struct {
	Requests int     `json:"requests"`
	P50Ms    float64 `json:"p50_ms"` // of |expected - came|
	P90Ms    float64 `json:"p90_ms"`
	P50Share float64 `json:"p50_share"` // of |expected - came| / came
	P90Share float64 `json:"p90_share"`
}

// RecordEstimate compares what was expected of a request with what it took, from when it was
// handed over to its first token.
func (p *Planner) RecordEstimate(estimateMs float64, r engine.Result) {
	came := proc.Milliseconds(r.Queue + r.Prefill)
	if estimateMs <= 0 || came <= 0 || r.Generated == 0 {
		return
	}
	missed := math.Abs(estimateMs - came)
	p.metrics.ObserveEstimateError(missed / 1000)
	l := p.Workload
	l.mu.Lock()
	defer l.mu.Unlock()
	l.missed[l.count%estimatesKept], l.shares[l.count%estimatesKept] = missed, missed/came
	l.count++
}

func (l *Workload) estimatorError() EstimatorError {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := min(l.count, estimatesKept)
	missed, shares := slices.Sorted(slices.Values(l.missed[:kept])), slices.Sorted(slices.Values(l.shares[:kept]))
	at := func(list []float64, q float64) float64 {
		if len(list) == 0 {
			return 0
		}
		return list[min(len(list)-1, int(q*float64(len(list))))]
	}
	return EstimatorError{Requests: l.count, P50Ms: at(missed, 0.5), P90Ms: at(missed, 0.9), P50Share: at(shares, 0.5), P90Share: at(shares, 0.9)}
}
