package runner

import (
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
)

const (
	// reviewInterval is the least time between two comparisons of a placement with a new plan.
	reviewInterval = 30 * time.Second
	// placementHold is the least time for which a placement stays.
	placementHold = 10 * time.Minute
	// reviewGain is the share of the wait that a new plan must save; the estimate is no more exact.
	reviewGain = 0.04
	// recentRequests bounds the requests that a model remembers.
	recentRequests = 32
)

// traffic is what the requests for a model were like. It outlasts reloads.
type traffic struct {
	mu   sync.Mutex
	mean layout.Traffic
	last []pastRequest
}

type pastRequest struct {
	began, ended time.Time
	context      int
}

// record adds a request that ends now, after it took so long.
func (t *traffic) record(r engine.Result, took time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	began, streams := now.Add(-took), 1.0
	for _, other := range t.last {
		// It counts twice, because the other request ended before this one was known.
		if shared := min(other.ended.Sub(began), other.ended.Sub(other.began)); shared > 0 && took > 0 {
			streams += 2 * min(1, shared.Seconds()/took.Seconds())
		}
	}
	t.mean = t.mean.With(layout.Traffic{Prompt: float64(r.PromptTokens - r.CachedTokens), Response: float64(r.Generated), Streams: streams})
	t.last = append(t.last[max(0, len(t.last)+1-recentRequests):], pastRequest{began, now, ContextNeed(r.PromptTokens, 0, 0)})
}

// recent returns the mean request, and the longest context among the last ones.
func (t *traffic) recent() (mean layout.Traffic, longest int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.last {
		longest = max(longest, r.context)
	}
	return t.mean, longest
}

// placement decides when a loaded model should be divided among the GPUs in another way: once its
// requests have lost as much time as the reload, and one back, would take.
type placement struct {
	request engine.LayoutRequest // with the memory that was free for its load
	layout  engine.Layout
	traffic *traffic
	loaded  time.Time
	reload  float64 // seconds

	mu       sync.Mutex
	reviewed time.Time
	waited   float64 // seconds of the requests since then
	lost     float64 // seconds, since the placement was last good enough
}

// newPlacement returns nil if there is no choice.
func newPlacement(r engine.LayoutRequest, l engine.Layout, t *traffic, took time.Duration) *placement {
	onGPUs := l.Offload.Layers > r.Geometry.Layers && l.Shape.CPUExperts == 0
	if !onGPUs || r.Minimal || r.AllGPUs || r.FewestGPUs || len(layout.UsableGPUs(r.Devices)) < 2 {
		return nil
	}
	return &placement{request: r, layout: l, traffic: t, loaded: time.Now(), reload: capacity.LoadMs(1000*took.Seconds(), r.Geometry.WeightBytes) / 1000}
}

// record adds a request that ends now. p may be nil.
func (p *placement) record(r engine.Result, now time.Time) {
	if p == nil {
		return
	}
	took := r.Queue + r.Prefill + r.Decode
	p.traffic.record(r, took, now)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waited += took.Seconds()
}

// outdated reports whether a reload pays. It stalls the requests that are running, too.
func (p *placement) outdated(now time.Time, running int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waited > 0 && now.Sub(p.reviewed) >= reviewInterval {
		if gain := p.gain(); gain >= reviewGain {
			p.lost += gain * p.waited
		} else {
			p.lost = 0
		}
		p.reviewed = now
		p.waited = 0
	}
	return now.Sub(p.loaded) >= placementHold && p.lost >= 2*p.reload*float64(1+running)
}

// gain is the share of the wait that a plan for the recent traffic would save.
func (p *placement) gain() float64 {
	r := p.request
	r.Traffic, r.Need = p.traffic.recent()
	r.Need = min(r.Need, p.layout.Shape.Context)
	r.Ahead = 0
	r, _ = layout.Growing(r)
	next, err := engine.PlanLayout(r)
	if err != nil || next.Shape.CPUExperts > 0 || next.Slower(p.layout) {
		return 0
	}
	now, then := layout.WithReplicas(r, p.layout), layout.WithReplicas(r, next)
	sameGPUs := func(a, b engine.Layout) bool {
		return slices.Equal(a.Offload.GPUs, b.Offload.GPUs) && slices.Equal(a.Offload.Split, b.Offload.Split)
	}
	if slices.EqualFunc(now, then, sameGPUs) {
		return 0
	}
	return 1 - layout.ExpectedWait(then, r.Traffic)/layout.ExpectedWait(now, r.Traffic)
}

// misplaced reports whether the next request should reload the model.
func (m *Model) misplaced() bool {
	return m.placement != nil && m.placement.outdated(time.Now(), m.Engine.Stats().Running)
}

// timeFactor is how many times as long a typical request takes on a replica as on the first engine.
func timeFactor(replica, first engine.Layout) float64 {
	wait := func(l engine.Layout) float64 { return layout.ExpectedWait([]engine.Layout{l}, layout.Traffic{}) }
	if wait(first) == 0 { // --gpu-layers exceeds the estimate
		return 1
	}
	return wait(replica) / wait(first)
}
