package runner

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
)

const (
	// Two comparisons of a placement with a new plan are an eighth of its age apart, within these
	// bounds. A comparison may have to start a process in order to read free GPU memory.
	reviewIntervalMin, reviewIntervalMax = 30 * time.Second, 2 * time.Minute
	// reviewGain is the share of the wait that a new plan must save; the estimate is no more exact.
	reviewGain = 0.04
	// recentRequests bounds the requests that a model remembers.
	recentRequests = capacity.SessionTurns
	// pauseMin is how long a model must have been idle for a pause.
	pauseMin = 2 * time.Second
	// pausesKnown is how many earlier pauses predict the length of the next one.
	pausesKnown = 3
)

// traffic is what the requests for a model were like, and what they have lost. It outlasts reloads.
type traffic struct {
	mu     sync.Mutex
	mean   layout.Traffic
	last   []pastRequest
	regret capacity.Regret // of a move among this node's GPUs

	asked     int             // the longest need of the requests that have not been recorded
	shortened int             // see shorten; 0: no limit
	reload    time.Duration   // of the last load
	split     capacity.Regret // of a change of nodes or cuts
	waited    time.Duration   // since that was last counted
}

type pastRequest struct {
	began, ended time.Time
	context      int
}

// record adds a request that ends now, after it took so long. It returns the context that it needed.
func (t *traffic) record(r engine.Result, took time.Duration, now time.Time) (need int) {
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
	need = cmp.Or(t.asked, ContextNeed(r.PromptTokens, 0, 0))
	need = max(need, r.PromptTokens+r.Generated)
	t.asked = 0
	t.last = append(t.last[max(0, len(t.last)+1-recentRequests):], pastRequest{began, now, need})
	t.waited += took
	return need
}

// idleLocked is the time since the last request ended.
func (t *traffic) idleLocked(now time.Time) time.Duration {
	if len(t.last) == 0 {
		return 0
	}
	return now.Sub(t.last[len(t.last)-1].ended)
}

// stallLocked is how long the next request should wait for a reload that begins now, to judge by the
// earlier pauses that lasted as long as this one has.
func (t *traffic) stallLocked(reload time.Duration, now time.Time) time.Duration {
	idle := t.idleLocked(now)
	var stalls, pauses time.Duration
	for i := 1; i < len(t.last); i++ {
		if left := t.last[i].began.Sub(t.last[i-1].ended) - idle; left > 0 {
			stalls += max(0, reload-left)
			pauses++
		}
	}
	if pauses < pausesKnown {
		return reload
	}
	return stalls / pauses
}

// placement compares how a model is loaded with how it could be now, and applies capacity.Regret.
type placement struct {
	request engine.LayoutRequest // with the memory that was free for its load
	layout  engine.Layout
	traffic *traffic
	loaded  time.Time
	reload  time.Duration

	mu       sync.Mutex // locked before that of traffic
	reviewed time.Time
	waited   time.Duration // by the requests since then
	faster   *fasterLayout // nil: the last review found none
	drain    time.Duration // see drainLimit
}

// fasterLayout is what a reload would give.
type fasterLayout struct {
	layout engine.Layout
	gain   float64       // the share of the wait that it saves
	need   int           // the context that it has to cover
	least  engine.Layout // the pool must have room for this
	evicts []unusedEngine
}

// waitShare is the share of the present wait that would remain. All of it does if f is nil.
func (f *fasterLayout) waitShare() float64 {
	if f == nil {
		return 1
	}
	return 1 - f.gain
}

// newPlacement returns nil if there is no choice.
func newPlacement(r engine.LayoutRequest, l engine.Layout, t *traffic, took time.Duration, now time.Time) *placement {
	gpus := len(layout.UsableGPUs(r.Devices))
	if gpus == 0 || r.Shape.GPULayers == 0 || r.Dedicated(l) && (r.Minimal || r.AllGPUs || gpus < 2) {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.regret.Clear()
	reload := time.Duration(capacity.LoadMs(1000*took.Seconds(), r.Geometry.WeightBytes)) * time.Millisecond
	return &placement{request: r, layout: l, traffic: t, loaded: now, reload: reload, drain: reload}
}

// record adds the wait of a request.
func (p *placement) record(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waited += took
}

// reviewDue reports whether requests have ended that a review should count.
func (p *placement) reviewDue(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waited > 0 && now.Sub(p.reviewed) >= min(max(now.Sub(p.loaded)/8, reviewIntervalMin), reviewIntervalMax)
}

// count ends a review, which has found a faster layout or nil.
func (p *placement) count(faster *fasterLayout, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.traffic.mu.Lock()
	defer p.traffic.mu.Unlock()
	if faster == nil {
		p.traffic.regret.Clear()
	} else {
		p.traffic.regret.Add(faster.gain, 1000*p.waited.Seconds())
	}
	p.faster = faster
	p.reviewed = now
	p.waited = 0
}

// found returns the result of the last review, and the time that requests have lost.
func (p *placement) found() (*fasterLayout, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.traffic.mu.Lock()
	defer p.traffic.mu.Unlock()
	return p.faster, time.Duration(p.traffic.regret.LostMs()) * time.Millisecond
}

// pays reports whether the model should be reloaded now. idle says that its node has no work.
func (p *placement) pays(now time.Time, idle bool, running int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	if p.faster == nil {
		return false
	}
	// Without a pause, the drain and the reload stall a request for each that runs, and the next one.
	cost := (p.drain + p.reload) * time.Duration(1+running)
	if idle && t.idleLocked(now) >= pauseMin {
		cost = t.stallLocked(p.reload, now)
	}
	// Another division of the GPUs suits only the present traffic, so the way back counts too.
	if p.request.Dedicated(p.layout) {
		if now.Sub(p.loaded) < capacity.MoveHold {
			return false
		}
		cost += p.reload
	}
	for _, other := range p.faster.evicts {
		cost += other.reload
	}
	return t.regret.Pays(1000*cost.Seconds(), now)
}

// drainLimit is how long a move lets new requests wait for the running ones to end.
func (p *placement) drainLimit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.drain
}

// putOff records that the running requests took longer than that. The next attempt allows them twice
// as long, and so comes only once more time is lost.
func (p *placement) putOff() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drain *= 2
}

// moved records that the model is reloaded now.
func (p *placement) moved(now time.Time) {
	p.traffic.mu.Lock()
	defer p.traffic.mu.Unlock()
	p.traffic.regret.Moved(now)
}

// compare plans r for the recent traffic, and returns the layout if it is faster. replicas are those
// that are loaded beside the model.
func (p *placement) compare(r engine.LayoutRequest, replicas []engine.Layout) *fasterLayout {
	w := p.traffic.workload(capacity.Workload{})
	need := min(w.Context, p.layout.Shape.Context)
	r.Traffic = w.Traffic.OrTypical()
	r.Need = need
	r.Reach = min(r.Reach, p.layout.Shape.Context)
	r.Ahead = 0
	r, _ = layout.Growing(r)
	next, err := engine.PlanLayout(r)
	if err != nil || next.Shape.Context < need {
		return nil
	}
	gain := layout.OffloadGain(r, p.layout, next)
	if r.Dedicated(p.layout) {
		gain = p.divisionGain(r, next, replicas)
	}
	if !(gain >= reviewGain) { // it is NaN if llama.cpp divides the model
		return nil
	}
	r.Minimal = true
	r.Need = need
	least, _ := engine.PlanLayout(r) // it is no larger than next
	return &fasterLayout{layout: next, gain: gain, need: need, least: least}
}

// divisionGain is the share of the wait that a model which is wholly on GPUs saves with next.
func (p *placement) divisionGain(r engine.LayoutRequest, next engine.Layout, replicas []engine.Layout) float64 {
	if !r.Dedicated(next) || next.Slower(p.layout) {
		return 0
	}
	now, then := []engine.Layout{r.Retimed(p.layout)}, []engine.Layout{next}
	// Replicas get their requests by the speeds at their load, so they make up for no wrong one.
	if !r.FewestGPUs && sameSpeeds(r.Devices, p.request.Devices) {
		atLoad := r
		atLoad.Devices = p.request.Devices
		now, then = layout.WithReplicas(atLoad, p.layout), layout.WithReplicas(r, next)
		if len(replicas) >= len(now) { // some were added since
			now = append(now[:1], replicas...)
		}
	}
	sameGPUs := func(a, b engine.Layout) bool {
		return slices.Equal(a.Offload.GPUs, b.Offload.GPUs) && slices.Equal(a.Offload.Split, b.Offload.Split)
	}
	if slices.EqualFunc(now, then, sameGPUs) {
		return 0
	}
	return 1 - layout.ExpectedWait(then, r.Traffic)/layout.ExpectedWait(now, r.Traffic)
}

func sameSpeeds(a, b []engine.Device) bool {
	return slices.EqualFunc(a, b, func(a, b engine.Device) bool { return a.Speed == b.Speed })
}

// withoutModel returns the devices as they would be once some loaded layouts are unloaded. Drivers
// report only what is free, and a layout's share is an estimate. So a GPU counts as it was at the
// load, unless what is free now rules that out.
func (p *placement) withoutModel(devices []engine.Device, loaded []engine.Layout) []engine.Device {
	devices = slices.Clone(devices)
	for i, d := range devices {
		least, most := d.FreeBytes, d.FreeBytes
		for _, l := range loaded {
			low, high := l.Held(d.Name)
			least += low
			most += high
		}
		var atLoad int64
		if k := slices.IndexFunc(p.request.Devices, func(o engine.Device) bool { return o.Name == d.Name }); k >= 0 {
			atLoad = p.request.Devices[k].FreeBytes
		}
		devices[i].FreeBytes = min(max(atLoad, least), most, d.TotalBytes)
	}
	return devices
}

// timeFactor is how many times as long a typical request takes on a replica as on the first engine.
func timeFactor(r engine.LayoutRequest, replica, first engine.Layout) float64 {
	// A trial's results include depth and drafts, so one of them does not compare with a prediction.
	measured := func(c capacity.Candidate) bool {
		result, _ := r.Measured.Of(c.Kind)
		return result.Decode > 0
	}
	if a, b := r.Candidate(replica), r.Candidate(first); measured(a) && measured(b) {
		return r.Measured.Seconds(a, capacity.Traffic{}) / r.Measured.Seconds(b, capacity.Traffic{})
	}
	wait := func(l engine.Layout) float64 { return layout.ExpectedWait([]engine.Layout{l}, layout.Traffic{}) }
	if wait(first) == 0 { // --gpu-layers exceeds the estimate
		return 1
	}
	return wait(replica) / wait(first)
}
