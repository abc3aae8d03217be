package pause

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// watched is a Controller whose GPU a test can take.
type watched struct {
	*Controller
	t     *testing.T
	taken atomic.Bool
}

func watch(t *testing.T) *watched {
	w := &watched{Controller: New(func(State) {}), t: t}
	go w.Watch(t.Context(), time.Minute, func() string {
		if w.taken.Load() {
			return "a game"
		}
		return ""
	})
	time.Sleep(PollInterval / 2) // so that no step coincides with a look
	return w
}

// after lets time pass with the GPU taken or free, and checks the state's detail.
func (w *watched) after(d time.Duration, taken bool, want string) {
	w.t.Helper()
	w.taken.Store(taken)
	time.Sleep(d)
	synctest.Wait()
	if s := w.State(); s.Detail != want || s.Paused != (want != "") {
		w.t.Fatalf("state %+v, want %q", s, want)
	}
}

func TestAnotherProgramPausesUntilTheGPUHasBeenFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := watch(t)
		w.after(PollInterval, true, "") // a spike
		w.after(PollInterval, false, "")
		w.after(2*PollInterval, true, "a game")
		w.after(50*time.Second, false, "a game") // a loading screen
		w.after(10*time.Second, true, "a game")
		w.after(50*time.Second, false, "a game")
		w.after(10*time.Second, false, "")
	})
}

func TestResumeOverrulesOnlyTheCurrentProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := watch(t)
		w.after(time.Minute, true, "a game")
		w.Resume()
		w.after(time.Hour, true, "")
		w.after(2*time.Minute, false, "")
		w.after(time.Minute, true, "a game")
	})
}

func TestARequestedPauseAndAProgramOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := watch(t)
		timed := w.Pause(time.Hour).Detail
		w.after(30*time.Minute, true, timed)
		w.after(time.Hour, true, "a game")
		w.Pause(0)
		w.after(time.Hour, false, "until resumed")
	})
}

func TestANewRequestReplacesTheTimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var applied []bool
		c := New(func(s State) { applied = append(applied, s.Paused) })
		c.Resume()
		c.Pause(time.Minute)
		if s := c.Pause(time.Hour); time.Until(s.Until) != time.Hour {
			t.Fatalf("state %+v", s)
		}
		if time.Sleep(59 * time.Minute); !c.State().Paused {
			t.Fatal("the first limit ended the second pause")
		}
		if time.Sleep(2 * time.Minute); c.State().Paused || !slices.Equal(applied, []bool{true, true, false}) {
			t.Fatalf("state %+v after applying %v", c.State(), applied)
		}
	})
}
