package selfbench

import (
	"testing"
	"time"
)

func slowFigures(at time.Time) SelfFigures {
	f := figures()
	f.At, f.Decode[0].Ms = at, 50
	return f
}

func TestASlowResultExpiresUntilItIsConfirmed(t *testing.T) {
	f := figures()
	now := f.At
	for run, trust := range []time.Duration{10 * time.Minute, 40 * time.Minute, 160 * time.Minute, 640 * time.Minute, 2560 * time.Minute} {
		next := slowFigures(now)
		next.follow(f)
		f, now = next, now.Add(trust)
		if before := now.Add(-time.Second); f.expired(before) || f.current(before).Decode[0].Ms != 50 {
			t.Fatalf("run %d does not hold for %v", run, trust)
		}
		if !f.expired(now) || f.current(now).Decode[0].Ms != 10 {
			t.Fatalf("run %d holds for more than %v", run, trust)
		}
	}
	final := slowFigures(now)
	final.follow(f)
	if final.expired(now.Add(benchKept)) || final.Faster != nil {
		t.Errorf("after six equal runs: %+v", final)
	}
}

func TestAFastResultReplacesASlowOne(t *testing.T) {
	slow := slowFigures(time.Unix(1, 0))
	if !slow.expired(slow.At.Add(benchEvery)) {
		t.Error("a first result is never checked")
	}
	fast := figures()
	fast.follow(slow)
	if fast.Faster != nil || fast.Confirmed != 0 || fast.current(fast.At.Add(benchKept)).Decode[0].Ms != 10 {
		t.Errorf("%+v", fast)
	}
}
