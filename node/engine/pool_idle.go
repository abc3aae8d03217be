package engine

import (
	"slices"
	"time"
)

// IdleAfter is how long after its last request a node counts as idle. A client that sends
// requests back to back never meets a background step.
const IdleAfter = 250 * time.Millisecond

// Idle reports whether BorrowIdle would succeed.
func (p *Pool) Idle(s Spec) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.idleEngineLocked(s) != nil
}

// BorrowIdle is Borrow for work that may run only while the whole node is idle. It returns nil
// otherwise. recall is called once any model gets a request, anybody waits for memory, or an engine
// is to be unloaded. It must neither block nor call the pool.
func (p *Pool) BorrowIdle(s Spec, recall func()) *Lease {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.idleEngineLocked(s)
	if m == nil {
		return nil
	}
	m.leases, m.borrowed, m.recall = m.leases+1, m.borrowed+1, recall
	return &Lease{pool: p, model: m, borrowed: true, idle: true}
}

// BorrowIdle is Pool.BorrowIdle for a stage. release is nil if the node is not idle.
func (r *Reservation) BorrowIdle(recall func()) (release func()) {
	p, m := r.pool, r.model
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.recall != nil || !p.quietLocked(m) {
		return nil
	}
	m.recall = recall
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		m.recall = nil
	}
}

// Renew restarts the keep-alive of a borrowed engine, which has been of use to a request. The node
// stays idle.
func (l *Lease) Renew() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	if rested := time.Now().Add(-IdleAfter); rested.After(l.model.rested) {
		l.model.rested = rested
	}
}

// Borrowed reports whether a caller of BorrowIdle is at work.
func (p *Pool) Borrowed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.mu.models, func(m *pooled) bool { return m.recall != nil })
}

func (p *Pool) idleEngineLocked(s Spec) *pooled {
	m := p.mu.find(s)
	if m == nil || !m.idle() || time.Since(m.rested) < IdleAfter || !p.quietLocked(m) {
		return nil
	}
	return m
}

// quietLocked reports whether own stays, and nothing else computes or waits. The head and the stage
// of one pipeline do not count against each other. Nor does another model's self-benchmark, which gives way.
func (p *Pool) quietLocked(own *pooled) bool {
	digest := own.usage.spec.Digest
	return len(p.mu.waiters) == 0 && !p.mu.suspension.active() && own.leaving == "" && !slices.ContainsFunc(p.mu.models, func(m *pooled) bool {
		if m == own || m.stage != own.stage && digest != "" && m.usage.spec.Digest == digest {
			return m.leases > m.borrowed
		}
		return m.busy() || m.recall != nil || m.loading() || time.Since(m.rested) < IdleAfter
	})
}

// recall ends the work of all callers of BorrowIdle.
func (v *inventory) recall() {
	for _, m := range v.models {
		if m.recall != nil {
			m.recall()
		}
	}
}
