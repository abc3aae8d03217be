package household

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/need"
)

// lingerTime lets goroutines end that outlive a node by a timeout, such as those of closed QUIC
// connections.
const lingerTime = 3 * time.Minute

// Run calls test in a synctest bubble with an empty house, and stops all nodes afterwards.
// Neither the test nor its parents may call t.Parallel. It marks the test with need.Slow.
func Run(t *testing.T, test func(t *testing.T, h *House)) {
	t.Helper()
	need.Slow(t)
	RunAlways(t, test)
}

// RunAlways is Run for the few tests that plain `go test` runs, and CI with the race detector.
func RunAlways(t *testing.T, test func(t *testing.T, h *House)) {
	t.Helper()
	// Nodes would list the models of Ollama and Hugging Face in the real home. Setenv also refuses
	// parallel tests, which emptyPools relies on.
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("USERPROFILE", home)
	emptyPools()
	defer emptyPools()
	var tl timeline
	var watch stallWatch
	defer watch.start(t.Name(), &tl)()
	defer func() {
		// synctest panics if goroutines are left, which would end all other tests too.
		if cause := recover(); cause != nil {
			t.Errorf("%v\n%s", cause, strings.Join(watch.stacks(), "\n\n"))
		}
		tl.report(t)
	}()
	synctest.Test(t, func(t *testing.T) {
		tl.began = time.Now()
		t.Cleanup(watch.beat())
		h := newHouse(t, &tl)
		t.Cleanup(func() {
			h.close()
			<-time.After(lingerTime)
		})
		test(t, h)
	})
}

// emptyPools drops the content of every sync.Pool, which takes two collections. A library may keep
// timers in a global one, and a timer must not enter or leave a bubble.
func emptyPools() {
	runtime.GC()
	runtime.GC()
}

// every calls do at an interval until stop is called.
func every(interval time.Duration, do func()) (stop func()) {
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				do()
			case <-quit:
				return
			}
		}
	}()
	return func() {
		close(quit)
		<-done
	}
}
