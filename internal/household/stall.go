package household

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/pprof"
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

// start panics on a stall, until stop is called. It runs outside the bubble.
func (w *stallWatch) start(test string, tl *timeline) (stop func()) {
	return w.onStall(stallCheck, func(waiting, all []string) {
		panic(fmt.Sprintf("%s: virtual time cannot pass, because a mutex is held across a wait. These goroutines wait for it:\n\n%s\n\nTimeline:\n%s\nAll goroutines:\n\n%s",
			test, strings.Join(waiting, "\n\n"), tl.tail(), strings.Join(all, "\n\n")))
	})
}

// onStall calls report if two checks in a row find a stall, with the stacks that the second one saw.
func (w *stallWatch) onStall(interval time.Duration, report func(waiting, all []string)) (stop func()) {
	var last int64
	var suspected bool
	return every(interval, func() {
		beats := w.beats.Load()
		var waiting, all []string
		if beats == last {
			all = otherStacks()
			waiting = w.stalledOn(all)
		}
		if suspected && len(waiting) > 0 {
			report(waiting, all)
		}
		last, suspected = beats, len(waiting) > 0
	})
}

// otherStacks are those of all goroutines but the caller, at one moment.
func otherStacks() []string {
	var all strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&all, 2) // a Builder cannot fail
	return strings.Split(all.String(), "\n\n")[1:]
}

// stacks are those of the bubble's goroutines.
func (w *stallWatch) stacks() []string {
	return slices.DeleteFunc(otherStacks(), func(s string) bool { return !w.inBubble(s) })
}

func (w *stallWatch) inBubble(stack string) bool {
	name := w.bubble.Load()
	return name != nil && strings.Contains(state(stack), *name)
}

func state(stack string) string {
	header, _, _ := strings.Cut(stack, "\n")
	return header
}

// working matches the state of a goroutine that needs only a processor or the garbage collector.
var working = regexp.MustCompile(`\[(running|runnable|preempted|copystack|semacquire|GC |garbage collection|stopping the world|flushing proc caches)`)

// stalledOn returns the bubble's goroutines that wait for a mutex, if its others wait for time to pass.
//
// A goroutine that works outside the bubble may hold the mutex: the runtime takes a goroutine out
// of its bubble while it starts or assists a garbage collection (gcStart, gcAssistAlloc).
func (w *stallWatch) stalledOn(stacks []string) (waiting []string) {
	for _, s := range stacks {
		switch {
		case !w.inBubble(s):
			if working.MatchString(state(s)) {
				return nil
			}
		case strings.Contains(state(s), "Mutex"):
			waiting = append(waiting, s)
		case !strings.Contains(state(s), "(durable)"):
			return nil
		}
	}
	return waiting
}
