package sleep

import (
	"context"
	"time"

	"tandem/internal/platform/power"
)

// awakePoll is well below a minute, the shortest idle time after which a system suspends.
const awakePoll = 15 * time.Second

// StayAwake keeps the system from suspending for lack of input while the node has work, until it stops.
func (m *Manager) StayAwake() {
	if !power.SuspendsWhileBusy {
		return
	}
	holdWhile(m.Env.Stopping, power.KeepAwake, func() bool {
		return min(m.Env.Running.Idle(), m.Library.Copying.Idle()) < awakePoll || m.Prefills.Count() > 0 || len(m.Store.Getting()) > 0 || m.loading()
	})
}

// holdWhile runs hold, until its context ends, for each stretch of polls at which working is true.
func holdWhile(ctx context.Context, hold func(context.Context), working func() bool) {
	polls := time.NewTicker(awakePoll)
	defer polls.Stop()
	await := func(want bool) bool {
		for working() != want {
			select {
			case <-polls.C:
			case <-ctx.Done():
				return false
			}
		}
		return ctx.Err() == nil
	}
	for await(true) {
		held, release := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			hold(held)
		}()
		await(false)
		release()
		<-done
	}
}
