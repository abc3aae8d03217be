package compute

import (
	"testing"
	"time"
)

// run lets p see computations of 5 ms in total of d, of which share ran, and
// returns the thread count at the end.
func (p *Pace) run(d time.Duration, share float64) int {
	const step = 5 * time.Millisecond
	for range d / step {
		p.Observe(step, time.Duration(share*float64(step)))
	}
	return p.now
}

func TestPace(t *testing.T) {
	p := NewPace(8)
	if n := p.run(time.Minute, 1); n != 8 {
		t.Fatalf("%d threads on a quiet machine", n)
	}
	for range 10 { // somebody passes by
		p.run(80*time.Millisecond, 0.5)
		p.run(40*time.Millisecond, 1)
	}
	if p.now != 8 {
		t.Errorf("%d threads after moments of disturbance", p.now)
	}
	if n := p.run(120*time.Millisecond, 0.5); n != 6 {
		t.Errorf("%d threads after the first disturbance", n)
	}
	if n := p.run(2*time.Second, 0.5); n != 1 {
		t.Errorf("%d threads on a busy machine", n)
	}
	if n := p.run(500*time.Millisecond, 1); n != 1 {
		t.Errorf("%d threads after half a second of calm", n)
	}
	if n := p.run(5*time.Minute, 1); n != 8 {
		t.Errorf("%d threads long after the disturbance", n)
	}
	p.run(2*time.Second, 0.5)
	if n := p.run(2*time.Minute, 0.9); n != 1 {
		t.Errorf("%d threads on a machine that is not calm", n)
	}
}

// TestPaceOfLongSteps: one computation that took seconds because others have the cores
// is enough: the next one would take as long.
func TestPaceOfLongSteps(t *testing.T) {
	p := NewPace(2)
	if p.Observe(2*paceWindow, paceWindow) || p.now != 2 {
		t.Errorf("%d threads after a moment", p.now)
	}
	p.run(time.Second, 1)
	if !p.Observe(3*time.Second, time.Second) || p.now != 1 {
		t.Errorf("%d threads after three seconds of disturbance", p.now)
	}
}

// A step of four streams of a 2B model lasts three windows. Storing its KV blocks takes a
// core for a moment, and one thread would be much slower.
func TestPaceOfOneDisturbedStep(t *testing.T) {
	p := NewPace(2)
	for i, cpu := range []time.Duration{148, 100, 110, 149, 90, 150} {
		if p.Observe(150*time.Millisecond, cpu*time.Millisecond) {
			t.Fatalf("%d threads after step %d", p.now, i)
		}
	}
	for range paceStrikes {
		p.Observe(150*time.Millisecond, 100*time.Millisecond)
	}
	if p.now != 1 {
		t.Errorf("%d threads after three disturbed steps in a row", p.now)
	}
}

// TestPacePatience: trying more threads costs less and less when it keeps failing.
func TestPacePatience(t *testing.T) {
	p := NewPace(2)
	tries := 0
	for range 100 * 60 * 10 { // ten minutes in steps of 10 ms
		share := 1.0
		if p.now == 2 {
			share = 0.5
		}
		if p.Observe(10*time.Millisecond, time.Duration(share*float64(10*time.Millisecond))) && p.now == 2 {
			tries++
		}
	}
	if tries < 10 || tries > 50 {
		t.Errorf("%d tries in ten minutes", tries)
	}
	p.run(time.Minute, 1)
	if p.now != 2 {
		t.Fatalf("%d threads", p.now)
	}
	p.run(forgivenCalm+time.Second, 1)
	if p.patience != patienceMin {
		t.Errorf("patience %v after a long calm", p.patience)
	}
}

func TestPaceRecoversWhileIdle(t *testing.T) {
	p, now := NewPace(16), time.Unix(0, 0)
	const longStep = time.Minute
	for p.Threads() > 1 {
		if p.Begin(now) {
			t.Fatalf("%d threads: the previous step was counted as idle time", p.Threads())
		}
		p.Observe(longStep, longStep/2)
		now = now.Add(longStep)
	}
	for _, pause := range []struct {
		idle    time.Duration
		threads int
	}{{time.Second, 1}, {patienceMax, 2}, {2 * patienceMax, 4}, {5 * time.Minute, 16}, {time.Hour, 16}} {
		before := p.Threads()
		now = now.Add(pause.idle)
		changed := p.Begin(now)
		if p.Threads() != pause.threads || changed != (before != pause.threads) {
			t.Errorf("after %v idle: %d threads (changed: %v), want %d", pause.idle, p.Threads(), changed, pause.threads)
		}
	}
}

func TestPaceOfOne(t *testing.T) {
	p := NewPace(1)
	if n := p.run(time.Minute, 0.1); n != 1 {
		t.Errorf("%d threads", n)
	}
}
