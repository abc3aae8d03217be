package household

import (
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// contend runs a bubble in which one goroutine waits for mu, while another has locked it and calls hold.
func contend(t *testing.T, w *stallWatch, mu *sync.Mutex, hold func()) {
	synctest.Test(t, func(*testing.T) {
		defer w.beat()()
		mu.Lock()
		var waiter sync.WaitGroup
		waiter.Go(mu.Lock)
		hold()
		waiter.Wait()
	})
}

func TestHolderThatCollectsGarbageIsNoStall(t *testing.T) {
	var w stallWatch
	var mu sync.Mutex
	var checks atomic.Int64
	var garbage atomic.Value
	defer debug.SetGCPercent(debug.SetGCPercent(1))
	defer every(time.Microsecond, func() {
		all := otherStacks()
		if len(w.stalledOn(all)) > 0 && !t.Failed() {
			t.Errorf("a stall was found in:\n%s", strings.Join(all, "\n\n"))
		}
		checks.Add(1)
	})()
	contend(t, &w, &mu, func() {
		defer mu.Unlock()
		for end := checks.Load() + 20; checks.Load() < end; {
			garbage.Store(new([1 << 17]*int))
		}
	})
}

func TestStallDependsOnTheStateOfOtherGoroutines(t *testing.T) {
	var w stallWatch
	w.bubble.Store(new("synctest bubble 1]"))
	for other, want := range map[string]bool{
		"GC assist wait":                     false,
		"GC assist marking":                  false,
		"semacquire":                         false,
		"runnable":                           false,
		"runnable, synctest bubble 1":        false,
		"syscall, synctest bubble 1":         false,
		"sleep (durable), synctest bubble 1": true,
		"chan receive, 2 minutes":            true,
		"syscall":                            true, // os/signal's
	} {
		waiting := w.stalledOn([]string{"goroutine 7 [sync.Mutex.Lock, synctest bubble 1]:", "goroutine 8 [" + other + "]:"})
		if got := len(waiting) > 0; got != want {
			t.Errorf("beside [%s]: stalled is %t, want %t", other, got, want)
		}
	}
}

func TestMutexHeldAcrossAWaitIsReported(t *testing.T) {
	var w stallWatch
	var mu sync.Mutex
	release := sync.OnceFunc(mu.Unlock)
	hang := time.AfterFunc(time.Minute, func() {
		t.Error("no stall was reported")
		release()
	})
	defer hang.Stop()
	defer w.onStall(time.Millisecond, func(waiting, all []string) {
		defer release()
		if len(waiting) != 1 || !strings.Contains(strings.Join(all, ""), "[sleep (durable)") {
			t.Errorf("want one waiter and the holder; got %q of %q", waiting, all)
		}
	})()
	contend(t, &w, &mu, func() { time.Sleep(time.Second) })
}
