package engine

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"
)

// Reserve charges memory that is used outside the pool until release is called. It evicts, waits
// and fails as Acquire does, but does not count against MaxLoaded. It passes only those who wait
// for a load to finish, so PoolConfig.Load may call it.
//
// wanted is called, possibly many times, while somebody waits for this memory. It must neither
// block nor call the pool.
func (p *Pool) Reserve(ctx context.Context, name string, memory Memory, wanted func()) (release func(), err error) {
	r := p.newReservation(Spec{Name: name}, memory, wanted)
	r.model.leases = 1
	if err := r.await(ctx); err != nil {
		return nil, err
	}
	return r.Release, nil
}

// Reservation is the memory of a pipeline stage.
type Reservation struct {
	pool    *Pool
	model   *pooled
	release sync.Once
}

// ReserveStage is Reserve for a stage of the model that s names. why is the reason for its load.
// Pipelines that reserve their nodes in one order cannot deadlock.
func (p *Pool) ReserveStage(ctx context.Context, s Spec, memory Memory, why string, wanted func()) (*Reservation, error) {
	r := p.newReservation(s, memory, wanted)
	m := r.model
	m.stage, m.usage.stage, m.reason = true, true, why
	p.mu.Lock()
	m.usage = p.mu.remember(m.usage, func(u *usage) bool { return u.stage && u.spec.Digest == s.Digest })
	m.usage.least = memory
	p.mu.Unlock()
	if err := r.await(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

func (p *Pool) newReservation(s Spec, memory Memory, wanted func()) *Reservation {
	return &Reservation{pool: p, model: &pooled{spec: s, usage: &usage{spec: s}, memory: memory, state: poolReserved, wanted: wanted, gone: make(chan struct{})}}
}

// await queues until the memory is reserved.
func (r *Reservation) await(ctx context.Context) error {
	p, m := r.pool, r.model
	if have := p.Capacity(); m.memory.Total() > have {
		return &NoMemoryError{Model: m.spec.Name, Need: m.memory, Have: have}
	}
	w := &waiter{spec: m.spec, memory: m.memory, since: time.Now(), done: make(chan struct{}), reservation: m}
	if err := p.enqueue(ctx, w); err != nil {
		return err
	}
	select {
	case <-w.done:
	case <-ctx.Done():
		if p.abandon(w) {
			return context.Cause(ctx)
		}
		<-w.done
	}
	return w.err
}

// Loaded records that the stage has loaded its layers. Waiters ask for its memory only from then on.
func (r *Reservation) Loaded() {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()
	r.pool.mu.loaded(r.model)
	r.pool.serveLocked()
}

// Requested counts a request towards the demand of the stage.
func (r *Reservation) Requested() {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()
	r.model.usage.count(r.model.spec)
	r.pool.mu.recall()
}

// Stepped records that the stage is computing. It takes no lock.
func (r *Reservation) Stepped() { r.model.stepped.Store(time.Now().UnixNano()) }

// Keep sets whether the head holds the pipeline with a negative keep_alive.
func (r *Reservation) Keep(held bool) {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()
	if r.model.usage.keep = 0; held {
		r.model.usage.keep = -1
	}
}

// Release gives the memory back; more than once does nothing.
func (r *Reservation) Release() {
	r.release.Do(func() {
		p, m := r.pool, r.model
		p.mu.Lock()
		defer p.mu.Unlock()
		if m.stage && !m.loading() {
			p.mu.record(m, false, cmp.Or(m.leaving, "its pipeline was unloaded"))
		}
		p.mu.forget(m)
		p.serveLocked()
	})
}

// ReserveSpare is Reserve for something optional, such as a replica. It takes only memory that is
// free and that nobody waits for, and is wanted back before any engine is evicted.
func (p *Pool) ReserveSpare(name string, memory Memory, wanted func()) (release func(), ok bool) {
	have := p.Capacity()
	p.mu.Lock()
	defer p.mu.Unlock()
	starving := slices.ContainsFunc(p.mu.waiters, func(w *waiter) bool { return w.load == nil })
	if p.mu.closed || p.mu.suspension.active() || starving || !p.mu.fits(space(memory, false), have, func(*pooled) bool { return true }) {
		return nil, false
	}
	r := p.newReservation(Spec{Name: name}, memory, wanted)
	r.model.spare, r.model.reason = true, "the memory was free"
	p.mu.admit(r.model)
	return r.Release, true
}

// SpareDeviceBytes is the GPU memory that callers of ReserveSpare hold.
func (p *Pool) SpareDeviceBytes() (bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.mu.models {
		if m.spare {
			bytes += m.memory.Device
		}
	}
	return bytes
}
