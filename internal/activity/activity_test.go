package activity

import (
	"testing"
	"testing/synctest"
	"time"
)

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestRestNeedsAnIdleNodeAndIdlePeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New()
		want := func(when string, idle, resting bool) {
			t.Helper()
			if s := m.State(); s.Idle != idle || s.Resting != resting {
				t.Fatalf("%s: idle %t, resting %t; want %t, %t", when, s.Idle, s.Resting, idle, resting)
			}
		}
		pass(Linger - 1)
		want("after the start", false, false)
		m.Touch()
		pass(Linger - 1)
		want("after a touch", false, false)
		pass(1)
		want("without work", true, true)

		changed := m.State().Changed
		release := m.Hold()
		<-changed
		pass(time.Hour)
		want("while held", false, false)
		release()
		m.SetPeersBusy(true)
		pass(Linger - 1)
		want("after the release", false, false)
		pass(1)
		want("beside a busy peer", true, false)
		m.SetPeersBusy(false)
		want("beside idle peers", true, true)
	})
}

func TestTickersSlowDownTogetherAndResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New()
		fast := m.NewTicker(300 * time.Millisecond)
		defer fast.Stop()
		pass(time.Millisecond)
		slow, rare := m.NewTicker(2*time.Second), m.NewTicker(time.Minute)
		defer slow.Stop()
		defer rare.Stop()
		created := time.Now()
		wantTick := func(tick *Ticker, from time.Time, after time.Duration) {
			t.Helper()
			if got := (<-tick.C).Sub(from).Round(time.Microsecond); got != after {
				t.Fatalf("the ticker of %v ticked after %v, want %v", tick.period, got, after)
			}
		}
		<-m.State().Changed
		rest := time.Now()
		pass(time.Second)
		slow.SetPeriod(time.Second)
		wantTick(fast, rest, RestPeriod)
		wantTick(slow, rest, RestPeriod)

		m.Touch()
		woken := time.Now()
		wantTick(fast, woken, 300*time.Millisecond)
		wantTick(slow, woken, time.Second)
		wantTick(rare, created, time.Minute)
	})
}

func TestTimersJoinThePhase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New()
		pass(123 * time.Millisecond)
		m.SetPhase()
		pass(1100 * time.Millisecond)
		if got := m.UntilPhase(500 * time.Millisecond); got != 400*time.Millisecond {
			t.Errorf("%v until the next half second of the phase, want 400ms", got)
		}
	})
}

func TestNilMonitorNeverRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m *Monitor
		m.Hold()()
		m.SetPeersBusy(false)
		tick := m.NewTicker(time.Second)
		defer tick.Stop()
		pass(time.Hour)
		<-tick.C
		start := time.Now()
		if <-tick.C; time.Since(start) != time.Second || m.State().Idle {
			t.Errorf("ticked after %v in state %+v", time.Since(start), m.State())
		}
	})
}
