package dispatch

import (
	"context"
	"sync"
	"time"

	"tandem/node/engine"
)

// sharedLease is one pool lease shared by the choices of a request, so that they queue for
// the engine once. It goes back to the pool whenever nobody holds it. The zero value is ready.
type sharedLease struct {
	mu        sync.Mutex
	lease     *engine.Lease // set while holds > 0
	holds     int
	acquiring chan struct{} // set while one caller waits for the pool; closed afterwards
	loading   time.Duration
}

// hold returns the engine, calling acquire unless it is held already. Every successful call
// needs one release.
func (s *sharedLease) hold(ctx context.Context, acquire func() (*engine.Lease, error)) (*engine.Engine, error) {
	s.mu.Lock()
	for s.acquiring != nil {
		done := s.acquiring
		s.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		s.mu.Lock()
	}
	if s.lease == nil {
		s.acquiring = make(chan struct{})
		s.mu.Unlock()
		lease, err := acquire()
		s.mu.Lock()
		close(s.acquiring)
		s.acquiring = nil
		if err != nil {
			s.mu.Unlock()
			return nil, err
		}
		s.lease, s.loading = lease, s.loading+lease.LoadTime()
	}
	defer s.mu.Unlock()
	s.holds++
	return s.lease.Engine(), nil
}

func (s *sharedLease) release(keepAlive *time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holds--; s.holds == 0 {
		s.lease.Release(keepAlive)
		s.lease = nil
	}
}

// discount is engine.Lease.Discount. The caller holds the lease.
func (s *sharedLease) discount(share float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lease.Discount(share)
}

// loadTime is the total time spent waiting for the model to load.
func (s *sharedLease) loadTime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loading
}

// forwardedLeases lets the choices of a forwarded request, which arrive on separate streams,
// share a lease. Otherwise each could queue behind another model and cost a model swap.
type forwardedLeases struct {
	mu        sync.Mutex
	byRequest map[forwardedKey]*forwardedLease
}

type forwardedKey struct {
	label, model, digest string
	need                 int
}

type forwardedLease struct {
	sharedLease
	streams int // guarded by forwardedLeases.mu
}

// join returns the lease of a call's request, and a function to call when the call has ended.
func (f *forwardedLeases) join(c call) (*sharedLease, func()) {
	key := forwardedKey{c.Request.Label, c.Model, c.Digest, c.Need}
	if key.label == "" {
		return &sharedLease{}, func() {}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byRequest == nil {
		f.byRequest = map[forwardedKey]*forwardedLease{}
	}
	l := f.byRequest[key]
	if l == nil {
		l = &forwardedLease{}
		f.byRequest[key] = l
	}
	l.streams++
	return &l.sharedLease, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if l.streams--; l.streams == 0 {
			delete(f.byRequest, key)
		}
	}
}
