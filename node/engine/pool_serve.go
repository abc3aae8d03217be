package engine

import (
	"context"
	"slices"
	"time"
)

// Bounds of the time for which requests pass a swap that waits for their engine. passMin lets
// other nodes learn of the swap, so that their next requests do not load the engine here again.
const passMin, passMax = 500 * time.Millisecond, 30 * time.Second

// passTime is how long an engine takes new leases although its place is wanted. Waiting for as long
// as a reload takes costs at most as much as the reload that it may save.
func (m *pooled) passTime() time.Duration { return min(max(m.took, passMin), passMax) }

// blocks reports whether a waiter keeps new leases from an engine.
func (c *waiter) blocks(m *pooled) bool {
	return slices.Contains(c.victims, m) && !c.evicts(poolLoading) && time.Since(c.since) >= m.passTime()
}

// evicts reports whether one of a waiter's victims is in a state.
func (c *waiter) evicts(state poolState) bool {
	return slices.ContainsFunc(c.victims, func(m *pooled) bool { return m.state == state })
}

// serveLocked walks along the line of waiters and serves whom it can. It is called
// whenever something has changed: a waiter came or left, a lease was released, a
// load or an unload ended.
func (p *Pool) serveLocked() {
	walk := placing{pool: p}
	waiting := make([]*waiter, 0, len(p.mu.waiters))
	for _, w := range p.mu.waiters {
		if !walk.serve(w) {
			waiting = append(waiting, w)
		}
	}
	p.mu.waiters = waiting
}

// placing is the state of one walk along the line.
type placing struct {
	pool    *Pool
	starved bool      // an earlier waiter needs a place and has none yet
	passing bool      // they all wait for loads, which may need a reservation to finish
	blocked []*pooled // have to become idle for an earlier waiter: no new leases
}

// serve tells whether the waiter is done: it has a lease or an error.
func (w *placing) serve(c *waiter) bool {
	m := w.pool.mu.find(c.spec)
	switch {
	case m == nil || c.reservation != nil:
		return w.needsPlace(c)
	case m.state == poolLoading:
		if m.leaving == "" {
			c.load = m
		}
		return false
	case !m.admits(), slices.Contains(w.blocked, m):
		return false
	}
	c.lease = w.pool.leaseLocked(m, 0)
	close(c.done)
	return true
}

// fail ends a call of Acquire with an error.
func (c *waiter) fail(err error) {
	c.err = err
	close(c.done)
}

// needsPlace begins to load the engine for c if there is a place for it, and else
// sees to it that there will be one.
func (w *placing) needsPlace(c *waiter) bool {
	p := w.pool
	if w.starved && (c.reservation == nil || !w.passing) {
		return false
	}
	have := p.Capacity()
	victims, fits := p.mu.victims(c, have)
	switch c.victims = victims; {
	case len(victims) > 0:
		w.makeWay(c)
		return false
	case !fits: // what the machine has left has shrunk meanwhile
		c.fail(&NoMemoryError{Model: c.spec.Name, Need: c.memory, Have: have})
		return true
	case c.reservation != nil:
		p.mu.admit(c.reservation)
		close(c.done)
		return true
	}
	c.load = p.loadLocked(c)
	return false
}

// makeWay moves the victims of c towards their end. Idle engines are unloaded one at a time.
func (w *placing) makeWay(c *waiter) {
	if w.starved, w.passing = true, c.evicts(poolLoading); w.passing {
		return // the others serve until that load has finished
	}
	why := "its memory is needed for " + c.spec.Name
	for _, m := range c.victims {
		switch {
		case m.state == poolReserved && m.loading():
			// A call of wanted cannot be undone, and c may give up before the stage has loaded.
		case m.state == poolReserved:
			m.leaving = why
			m.wanted()
		case m.idle() && !c.evicts(poolUnloading):
			w.pool.unloadLocked(m, why)
		case c.blocks(m):
			w.blocked = append(w.blocked, m)
		}
	}
}

// loadLocked begins to load the engine of a waiter.
func (p *Pool) loadLocked(c *waiter) *pooled {
	m := &pooled{spec: c.spec, usage: p.mu.usageOf(c.spec), memory: c.memory, reason: c.reason, gone: make(chan struct{})}
	m.keep, m.usage.least = m.usage.keepAtLeast(p.config.KeepAlive), c.memory
	p.mu.admit(m)
	p.tasks.Go(func() {
		e, err := p.config.Load(p.life, m.spec)
		p.mu.Lock()
		defer p.mu.Unlock()
		if err != nil {
			p.mu.forget(m)
		} else {
			m.engine, m.state = e, poolReady
			p.mu.loaded(m)
		}
		p.finishLoadLocked(m, err)
		p.serveLocked()
		if err == nil {
			p.restLocked(m)
		}
	})
	return m
}

// finishLoadLocked gives all who waited for a load their lease or its error, wherever they are in
// the queue. Otherwise an earlier waiter could evict the engine unused, again and again.
func (p *Pool) finishLoadLocked(m *pooled, err error) {
	p.mu.waiters = slices.DeleteFunc(p.mu.waiters, func(w *waiter) bool {
		if w.load != m {
			return false
		}
		if w.err = err; err == nil {
			w.lease = p.leaseLocked(m, min(time.Since(w.since), m.took))
		}
		close(w.done)
		return true
	})
}

// restLocked decides what becomes of an engine that may be idle now: nothing if it
// is not, else it goes at once or stays until it expires.
func (p *Pool) restLocked(m *pooled) {
	switch keep := p.mu.keep(m); {
	case m.recall != nil && m.leaving != "":
		m.recall()
	case !m.idle():
	case m.leaving != "":
		p.unloadLocked(m, m.leaving)
	case p.mu.suspension.active() && m.memory != Memory{}:
		p.unloadLocked(m, suspendedReason)
	case keep == 0:
		p.unloadLocked(m, "requested by keep_alive")
		m.usage.least = Memory{}
	case keep > 0:
		p.poke()
	}
}

// unloadLocked begins to free an idle engine. why is told to people.
func (p *Pool) unloadLocked(m *pooled, why string) {
	m.state = poolUnloading
	p.mu.record(m, false, why)
	p.tasks.Go(func() {
		last := m.engine.Stats()
		m.engine.Close(context.Background()) // cannot fail: its context does not end
		p.config.Unloaded(m.spec, last, why)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.forget(m)
		p.serveLocked()
	})
}

// watchExpiries unloads engines whose time has come.
func (p *Pool) watchExpiries() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		select {
		case <-p.life.Done():
			return
		case <-p.wake:
		case <-timer.C:
		}
		if next, ok := p.expire(time.Now()); ok {
			timer.Reset(time.Until(next))
		}
	}
}

// expire unloads what has expired by now and returns the next time at which
// something will.
func (p *Pool) expire(now time.Time) (next time.Time, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.mu.models {
		switch expires := p.mu.expires(m); {
		case expires.IsZero() || !m.idle() && m.recall == nil || m.state != poolReady:
		case !expires.After(now) && m.recall != nil:
			m.recall()
		case !expires.After(now):
			p.unloadLocked(m, "idle for "+m.keep.String())
			m.usage.keep, m.usage.least = 0, Memory{}
		case !ok || expires.Before(next):
			next, ok = expires, true
		}
	}
	return next, ok
}

func (p *Pool) poke() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}
