package sleep

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheSystemStaysAwakeOnlyDuringWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var working, held atomic.Bool
		var holds atomic.Int32
		go holdWhile(ctx, func(ctx context.Context) {
			holds.Add(1)
			held.Store(true)
			<-ctx.Done()
			held.Store(false)
		}, working.Load)
		for _, work := range []bool{false, true, true, false, true} {
			working.Store(work)
			time.Sleep(awakePoll)
			if synctest.Wait(); held.Load() != work {
				t.Errorf("held is %v while working is %v", held.Load(), work)
			}
		}
		stop()
		if synctest.Wait(); held.Load() || holds.Load() != 2 {
			t.Errorf("after the stop: held is %v, after %d holds; want 2", held.Load(), holds.Load())
		}
	})
}
