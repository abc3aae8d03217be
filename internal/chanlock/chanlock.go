// Package chanlock has the lock for operations that wait for the network or a timer, and must run
// one at a time. A sync.Mutex is for short sections only: waiting for one cannot be cancelled, and
// stops the virtual time of testing/synctest.
package chanlock

import "context"

// Lock is a mutual exclusion lock. Make one with New.
type Lock chan struct{}

// New returns an unlocked Lock.
func New() Lock { return make(Lock, 1) }

// Lock waits for the lock. It is for callers that know the holder's wait to be bounded.
func (l Lock) Lock() { l <- struct{}{} }

// LockContext waits for the lock until ctx ends.
func (l Lock) LockContext(ctx context.Context) error {
	select {
	case l <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Unlock releases the lock.
func (l Lock) Unlock() { <-l }
