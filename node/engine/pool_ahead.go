package engine

import (
	"context"
	"errors"
	"time"
)

// ErrNoFreeMemory refuses a load that would evict a resident or delay a request.
var ErrNoFreeMemory = errors.New("another model has taken the memory")

// Ahead is an engine that was loaded before anybody asked for it.
type Ahead struct {
	pool  *Pool
	model *pooled
	began time.Time
}

// LoadAhead loads an engine into free memory, where it stays for keep unless it is used or evicted.
// It returns nil if the engine is there already. why is the reason for the load.
func (p *Pool) LoadAhead(ctx context.Context, s Spec, why string, keep time.Duration) (*Ahead, error) {
	memory, err := p.config.Estimate(s)
	if err != nil {
		return nil, err
	}
	w := &waiter{spec: s, memory: memory, reason: why, since: time.Now(), done: make(chan struct{})}
	a, err := p.beginAhead(w)
	if a == nil {
		return nil, err
	}
	lease, err := p.await(ctx, w)
	if err != nil {
		return nil, err
	}
	lease.Release(nil)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !a.usedLocked() {
		a.model.keep = keep
		p.poke()
	}
	return a, nil
}

// beginAhead checks for room and begins the load under one lock, so that it never evicts.
func (p *Pool) beginAhead(w *waiter) (*Ahead, error) {
	have := p.Capacity()
	p.mu.Lock()
	defer p.mu.Unlock()
	victims, fits := p.mu.victims(w, have)
	switch {
	case p.mu.closed:
		return nil, ErrClosed
	case p.mu.suspension.active():
		return nil, p.mu.suspension.refusal
	case p.mu.find(w.spec) != nil:
		return nil, nil
	case !fits || len(victims) > 0 || len(p.mu.waiters) > 0:
		return nil, ErrNoFreeMemory
	}
	w.load = p.loadLocked(w)
	w.load.usage.least = Memory{} // if it is evicted unused, no load has to leave room for it
	p.mu.waiters = append(p.mu.waiters, w)
	return &Ahead{pool: p, model: w.load, began: w.since}, nil
}

// Used reports whether a request has asked for the engine since its load began.
func (a *Ahead) Used() bool {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.usedLocked()
}

func (a *Ahead) usedLocked() bool { return !a.model.usage.at.Before(a.began) }

// Gone is closed when the engine has been unloaded.
func (a *Ahead) Gone() <-chan struct{} { return a.model.gone }

// StopReason is the Reason of the Change with which Unload frees an engine.
const StopReason = "unload requested"
