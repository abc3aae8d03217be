package household

import (
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// virtualLimit ends a test that waits for ever.
	virtualLimit = 60 * 24 * time.Hour
	// stallCheck is the real time between two looks at whether virtual time passes.
	stallCheck = 2 * time.Second
)

// stallWatch detects, from outside a bubble, that a mutex keeps its time from passing.
type stallWatch struct {
	bubble atomic.Pointer[string] // as stack traces name it
	beats  atomic.Int64
}

var bubbleName = regexp.MustCompile(`synctest bubble \d+\]`)

// beat counts virtual seconds until stop is called. It runs inside the bubble.
func (w *stallWatch) beat() (stop func()) {
	header := make([]byte, 256)
	w.bubble.Store(new(string(bubbleName.Find(header[:runtime.Stack(header, false)]))))
	return every(time.Second, func() {
		if w.beats.Add(1) > int64(virtualLimit/time.Second) {
			panic(fmt.Sprintf("the test has not ended after %v of virtual time\n%s", virtualLimit, strings.Join(w.stacks(), "\n\n")))
		}
	})
}

func (w *stallWatch) start(test string, tl *timeline) (stop func()) {
	var last int64
	var suspected bool
	return every(stallCheck, func() {
		beats := w.beats.Load()
		var culprits []string
		if beats == last {
			culprits = stalledOn(w.stacks())
		}
		if suspected && len(culprits) > 0 {
			panic(fmt.Sprintf("%s: virtual time cannot pass, because a mutex is held across a wait. These goroutines wait for it:\n\n%s\n\nTimeline:\n%s\nAll goroutines:\n\n%s",
				test, strings.Join(culprits, "\n\n"), tl.tail(), strings.Join(w.stacks(), "\n\n")))
		}
		last, suspected = beats, len(culprits) > 0
	})
}

// stacks are those of the bubble's goroutines.
func (w *stallWatch) stacks() []string {
	name := w.bubble.Load()
	if name == nil {
		return nil
	}
	all := make([]byte, 64<<20)
	stacks := strings.Split(string(all[:runtime.Stack(all, true)]), "\n\n")
	return slices.DeleteFunc(stacks, func(s string) bool { return !strings.Contains(state(s), *name) })
}

func state(stack string) string {
	header, _, _ := strings.Cut(stack, "\n")
	return header
}

// stalledOn returns the goroutines that wait for a mutex, if all others wait for time to pass.
func stalledOn(stacks []string) (waiting []string) {
	for _, s := range stacks {
		switch {
		case strings.Contains(state(s), "Mutex"):
			waiting = append(waiting, s)
		case !strings.Contains(state(s), "(durable)"):
			return nil
		}
	}
	return waiting
}
