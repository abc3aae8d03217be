package bubble

import (
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

// With synctest.Test and two processors, this crashes the race detector.
func TestGoroutinesReadExpiredTimersTogether(t *testing.T) {
	processors := runtime.GOMAXPROCS(0)
	Test(t, func(t *testing.T) {
		for range 50 {
			timers := make([]*time.Timer, 2000)
			for i := range timers {
				timers[i] = time.NewTimer(time.Second)
			}
			due := <-time.After(time.Second)
			var readers sync.WaitGroup
			for half := range slices.Chunk(timers, len(timers)/2) {
				readers.Go(func() {
					for _, timer := range half {
						if at := <-timer.C; !at.Equal(due) {
							t.Errorf("a timer fired at %v, want %v", at, due)
						}
					}
				})
			}
			readers.Wait()
		}
	})
	if after := runtime.GOMAXPROCS(0); after != processors {
		t.Errorf("%d processors after the bubble, want %d", after, processors)
	}
}
