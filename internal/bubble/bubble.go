// Package bubble runs a test in virtual time, safely under the race detector.
//
// In Go 1.26, all timers of a synctest bubble share one state of the race detector. If two
// goroutines read expired timers at the same moment, they corrupt it, and the test binary crashes.
// With a single processor, timers run one after the other. Races are still detected, because the
// detector looks for missing synchronisation, not for simultaneous accesses.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test is synctest.Test. Under the race detector, the process uses one processor meanwhile.
func Test(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if raceDetector {
		enter()
		defer leave()
	}
	synctest.Test(t, test)
}

// running counts the bubbles of parallel tests.
var running struct {
	sync.Mutex
	bubbles    int
	processors int // before the first of them
}

func enter() {
	running.Lock()
	defer running.Unlock()
	if running.bubbles == 0 {
		running.processors = runtime.GOMAXPROCS(1)
	}
	running.bubbles++
}

func leave() {
	running.Lock()
	defer running.Unlock()
	running.bubbles--
	if running.bubbles == 0 {
		runtime.GOMAXPROCS(running.processors)
	}
}
