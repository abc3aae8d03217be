package engine

import (
	"context"
	"sync"
	"time"
)

// Reserve charges memory that is used outside the pool, such as by a pipeline stage, until
// release is called. It evicts, waits and fails as Acquire does, but does not count against
// MaxLoaded, and goes ahead of callers of Acquire, so PoolConfig.Load may call it.
//
// wanted is called, possibly many times, while somebody waits for this memory. It must neither
// block nor call the pool.
func (p *Pool) Reserve(ctx context.Context, name string, memory Memory, wanted func()) (release func(), err error) {
	if have := p.Capacity(); memory.Total() > have {
		return nil, &NoMemoryError{Model: name, Need: memory, Have: have}
	}
	m := &pooled{spec: Spec{Name: name}, memory: memory, state: poolReserved, leases: 1, wanted: wanted, gone: make(chan struct{})}
	w := &waiter{spec: m.spec, memory: memory, since: time.Now(), done: make(chan struct{}), reservation: m}
	release = sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.forgetLocked(m)
		p.serveLocked()
	})
	if err := p.enqueue(ctx, w); err != nil {
		return nil, err
	}
	select {
	case <-w.done:
	case <-ctx.Done():
		if p.abandon(w) {
			return nil, context.Cause(ctx)
		}
		<-w.done
	}
	if w.err != nil {
		return nil, w.err
	}
	return release, nil
}
