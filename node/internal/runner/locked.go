package runner

import (
	"context"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/layout"
)

// lockedCheckInterval is between two looks at the free memory while weights are page-locked.
const lockedCheckInterval = 2 * time.Second

// freeHost is the host memory that a program can take now; false if the system does not say.
func (ls *Layouts) freeHost() (int64, bool) {
	if ls.env.Config.HostMemory != nil { // the machine is simulated
		return 0, false
	}
	return layout.HostFree()
}

// lockedSafely limits the page-locked weights of a layout that is about to be loaded. Its plan may have counted on
// memory that is not free: that of --memory-limit, or for a stage that of other models.
func (ls *Layouts) lockedSafely(l engine.Layout) engine.Layout {
	if l.Locked == 0 {
		return l
	}
	free, known := ls.freeHost()
	if !known {
		return l
	}
	return l.LockedWithin(free - (ls.env.Config.KVRAM - ls.cachedBytes()))
}

// GuardLocked calls giveUp once if the host runs out of memory while so many bytes are page-locked, unless stop
// was called before. The next load then locks less, or nothing.
func (rn *Runner) GuardLocked(locked int64, giveUp func(why string)) (stop func()) {
	if locked == 0 {
		return func() {}
	}
	ctx, stop := context.WithCancel(rn.env.Stopping)
	rn.env.Go(func() {
		if awaitShortage(ctx, locked, rn.Layouts.freeHost) {
			giveUp("other programs need the RAM of its page-locked weights")
		}
	})
	return stop
}

// awaitShortage returns true when three quarters of the room that a load has left to the owner are taken.
func awaitShortage(ctx context.Context, locked int64, freeHost func() (int64, bool)) bool {
	free, known := freeHost()
	least := layout.OwnerRoom(free+locked) / 4
	for known && free >= least {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(lockedCheckInterval):
		}
		free, known = freeHost()
	}
	return known
}
