package runner

import (
	"context"
	"time"

	"tandem/internal/platform"
)

// loadLockTimeout bounds the wait for another load, which may belong to a frozen process.
const loadLockTimeout = time.Minute

// lockLoads makes one user's nodes on a machine plan and allocate one after the other, so that
// they do not size their models by the same free memory. It is best effort: without the lock
// the load proceeds.
func (rn *Runner) lockLoads(ctx context.Context) (unlock func()) {
	if rn.env.Config.HostMemory != nil { // it is not the machine's, so no other node shares it
		return func() {}
	}
	f, err := platform.OpenUserLock("load", "")
	if err != nil {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, loadLockTimeout)
	defer cancel()
	for ctx.Err() == nil {
		if locked, err := platform.TryLock(f); locked || err != nil {
			break
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return func() { _ = platform.Unlock(f) }
}
