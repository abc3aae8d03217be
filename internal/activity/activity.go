// Package activity tracks whether a node has work, and slows its periodic tasks while the whole
// cluster has none.
//
// A node is idle once it has had no work for a while. It rests while it and all its peers are idle.
package activity

import (
	"sync"
	"time"
)

// Linger is how long a node stays busy after its last work.
const Linger = 5 * time.Second

// RestPeriod is the period of tickers at rest. Only a simulation of weeks changes it, before it
// starts any node.
var RestPeriod = 5 * time.Second

// Monitor is the activity of one node. A nil Monitor is always busy.
type Monitor struct {
	mu        sync.Mutex
	holds     int
	until     time.Time // when it becomes idle, unless it is held
	timer     *time.Timer
	idle      bool
	peersBusy bool
	suspended bool
	resting   bool
	since     time.Time
	phase     time.Time // see SetPhase
	changed   chan struct{}
	tickers   map[*Ticker]struct{}
}

// New returns the Monitor of a node that has just been busy.
func New() *Monitor {
	now := time.Now()
	m := &Monitor{until: now.Add(Linger), since: now, phase: now, changed: make(chan struct{}), tickers: map[*Ticker]struct{}{}}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.timer = time.AfterFunc(Linger, m.expire)
	return m
}

// Touch makes the node busy for Linger.
func (m *Monitor) Touch() { m.Add(0) }

// Hold keeps the node busy until Linger after release is called.
func (m *Monitor) Hold() (release func()) {
	m.Add(1)
	return func() { m.Add(-1) }
}

// Add changes the number of holds.
func (m *Monitor) Add(holds int) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.holds, m.until, m.idle = m.holds+holds, time.Now().Add(Linger), false
	m.timer.Reset(Linger)
	m.updateLocked()
}

func (m *Monitor) expire() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.idle = m.holds == 0 && !time.Now().Before(m.until)
	m.updateLocked()
}

// SetPeersBusy says whether any other node has work.
func (m *Monitor) SetPeersBusy(busy bool) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peersBusy = busy
	m.updateLocked()
}

// SetSuspended says whether the sleep command runs. The node then rests, whatever it last heard of
// its peers.
func (m *Monitor) SetSuspended(suspended bool) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.suspended = suspended
	m.updateLocked()
}

func (m *Monitor) updateLocked() {
	resting := m.suspended || m.idle && !m.peersBusy
	if resting == m.resting {
		return
	}
	m.resting, m.since = resting, time.Now()
	for t := range m.tickers { // at rest they tick together, in one wake-up
		if t.period < RestPeriod {
			t.ticker.Reset(t.periodLocked())
		}
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

// State is a snapshot of a Monitor.
type State struct {
	Idle    bool            // this node has no work
	Resting bool            // nor has any peer
	Since   time.Time       // when Resting last changed
	Changed <-chan struct{} // closed when it changes next
}

// State returns the current state.
func (m *Monitor) State() State {
	if m == nil {
		return State{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return State{m.idle, m.resting, m.since, m.changed}
}

// Ticker is a time.Ticker that slows to RestPeriod at rest. Its first tick after a rest comes one
// period later, so periodic tasks do not compete with the request that ended the rest.
type Ticker struct {
	C <-chan time.Time

	monitor *Monitor
	ticker  *time.Ticker
	period  time.Duration // guarded by monitor.mu
}

// NewTicker starts a Ticker, which the caller must stop.
func (m *Monitor) NewTicker(period time.Duration) *Ticker {
	if m == nil {
		m = &Monitor{tickers: map[*Ticker]struct{}{}}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	t := &Ticker{monitor: m, period: period}
	t.ticker = time.NewTicker(t.periodLocked())
	t.C, m.tickers[t] = t.ticker.C, struct{}{}
	return t
}

func (t *Ticker) periodLocked() time.Duration {
	if t.monitor.resting {
		return max(t.period, RestPeriod)
	}
	return t.period
}

// SetPeriod restarts the ticker if that changes how often it ticks.
func (t *Ticker) SetPeriod(period time.Duration) {
	t.monitor.mu.Lock()
	defer t.monitor.mu.Unlock()
	before := t.periodLocked()
	if t.period = period; t.periodLocked() != before {
		t.ticker.Reset(t.periodLocked())
	}
}

// Stop ends the ticks.
func (t *Ticker) Stop() {
	t.monitor.mu.Lock()
	defer t.monitor.mu.Unlock()
	delete(t.monitor.tickers, t)
	t.ticker.Stop()
}

// SetPhase says that a ticker has just started which cannot slow down at rest.
func (m *Monitor) SetPhase() {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.phase = time.Now()
}

// UntilPhase is the time until a multiple of period has passed since SetPhase. A timer that is set to
// it costs no wake-up of its own, if period is a multiple of that ticker's.
func (m *Monitor) UntilPhase(period time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return period - time.Since(m.phase)%period
}

// UntilNext is the time until the clock next shows a multiple of period. Timers that are set to it
// fire together.
func UntilNext(period time.Duration) time.Duration {
	return period - time.Duration(time.Now().UnixNano()%int64(period))
}
