package runner

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// Workload is how a model is used, by its last requests on this node and the cluster's history.
// Side requests, such as for titles, do not shorten its context.
func (ls *Layouts) Workload(m models.Model) capacity.Workload {
	var earlier capacity.Workload
	if ls.runner.History != nil {
		earlier = ls.runner.History(m.Name)
	}
	return ls.plannedFile(m).generating.traffic.workload(earlier)
}

func (t *traffic) workload(earlier capacity.Workload) capacity.Workload {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := capacity.Workload{Traffic: t.mean, Context: t.asked, Reload: t.reload.Seconds()}
	if len(t.last) == 0 {
		w.Traffic = earlier.Traffic
	}
	for _, r := range t.last {
		w.Context = max(w.Context, r.context)
	}
	for _, r := range t.last {
		if 2*r.context >= w.Context {
			w.Requests++
		}
	}
	if earlier.Context > w.Context {
		w.Context = earlier.Context
		w.Requests = earlier.Requests
	}
	if t.shortened > 0 {
		w.Context = min(w.Context, t.shortened)
	}
	return w
}

// ask records a request that needs so many tokens, which with num_ctx its prompt does not show.
func (t *traffic) ask(need int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.asked = max(t.asked, need)
	if need > t.shortened {
		t.shortened = 0
	}
}

// shorten limits the context of the workload until a request needs more.
func (t *traffic) shorten(context int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shortened = context
}

func (t *traffic) loaded(took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reload = took
}

// RecentNeed is the longest context among the last requests for a model on this node.
func (ls *Layouts) RecentNeed(m models.Model) int {
	return ls.plannedFile(m).generating.traffic.workload(capacity.Workload{}).Context
}

// Served reports whether a model has had requests since the last call of SplitPays.
func (ls *Layouts) Served(m models.Model) bool {
	t := &ls.plannedFile(m).generating.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.waited > 0
}

// SplitChange is another split of a loaded model.
type SplitChange struct {
	Gain    float64 // the share of the wait that it saves; 0: there is none
	Seconds float64 // that it takes beside the reload
	NewNode bool    // a node has joined since the last one was weighed, so this is no going back and forth
}

// SplitPays applies capacity.Regret to a change. It costs nothing while no request is expected.
func (rn *Runner) SplitPays(m models.Model, c SplitChange) bool {
	expected := slices.ContainsFunc(rn.Pool.Residents(), func(r engine.Resident) bool {
		return r.Digest == m.Digest && (r.Busy || r.Demand >= capacity.ExpectedDemand)
	})
	var costMs float64
	if expected {
		costMs = 1000 * (c.Seconds + rn.Layouts.Workload(m).ReloadSeconds(m.Size))
	}
	t := &rn.Layouts.plannedFile(m).generating.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.NewNode { // earlier requests had no faster place
		t.split = capacity.Regret{}
		t.waited = 0
	}
	waited := max(t.waited, time.Millisecond) // so that a change which is free pays without a request
	t.waited = 0
	if c.Gain <= 0 {
		t.split.Clear()
		return false
	}
	t.split.Add(c.Gain, 1000*waited.Seconds())
	if !t.split.Pays(costMs, time.Now()) {
		return false
	}
	t.split.Moved(time.Now())
	return true
}

// stretch is the state of a model whose layout is slower for the sake of a long context. It returns to
// the fast one by capacity.Regret. Each long request makes another likelier, so it adds to the cost the two
// reloads that the return would have meant for it.
type stretch struct {
	fast   int     // the longest context that does not need it; 0: the layout is not slower
	gain   float64 // the share of their wait that short requests would save
	reload float64 // seconds

	mu     sync.Mutex
	long   int // requests
	regret capacity.Regret
}

// served records a request that needed so many tokens.
func (s *stretch) served(need int, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if need <= s.fast {
		s.regret.Add(s.gain, 1000*took.Seconds())
		return
	}
	s.long++
	s.regret.Clear()
}

// pays reports whether short requests have lost as much as the return costs.
func (s *stretch) pays() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	reloads := min(2*max(s.long, 1), capacity.SessionTurns)
	return s.regret.Pays(1000*float64(reloads)*s.reload, time.Now())
}

// begin records a load for a context beyond fast.
func (s *stretch) begin(fast int, gain float64, w capacity.Workload, weights int64) {
	s.fast = fast
	s.gain = gain
	s.reload = w.ReloadSeconds(weights)
	if w.Context > fast {
		s.long = w.Requests
	}
}

// outlived reports whether a request should get the fast layout back.
func (m *Model) outlived(need int) bool {
	short := 0 < need && need <= m.stretch.fast
	if !short || !m.stretch.pays() {
		return false
	}
	stats := m.Engine.Stats()
	return stats.Running+stats.Queued+stats.Parked == 0
}

// markStretched records that a whole model was loaded for r, which asks for more than the fast context.
func (rn *Runner) markStretched(model models.Model, m *Model, r engine.LayoutRequest, fast int) {
	r.Need = 0
	r.Ahead = 0
	r.Minimal = true
	usual, _ := engine.PlanLayout(r) // a longer one has loaded
	m.stretch.begin(fast, layout.OffloadGain(r, m.layout, usual), rn.Layouts.Workload(model), model.Size)
	m.warnings = append(m.warnings, Warning{"context",
		fmt.Sprintf("%s runs slower, because its requests have needed more than %d tokens: %v", model.Name, fast, m.layout),
		"it returns to its fast layout once short requests have lost more time than the reloads would cost; --kv-type q8_0 halves the memory of the context"})
}

// reloadReason says why a request that needs so many tokens should not get this engine, or is "".
func (m *Model) reloadReason(need int) string {
	switch {
	case m.shorterThan(need):
		return fmt.Sprintf("a request needs a context of %d tokens", need)
	case m.outlived(need):
		m.traffic.shorten(m.stretch.fast)
		return "no request needs its long context any more"
	}
	return ""
}
