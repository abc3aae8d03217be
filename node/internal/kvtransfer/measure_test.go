package kvtransfer

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/xfer"
)

func TestProbePlan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for i, c := range []struct {
			last    probeKind
			age     time.Duration
			path    string
			resting bool
			want    probeKind
		}{
			{probeNone, 0, "a", false, probeFirst},
			{probeFirst, rttEvery - 1, "a", false, probeNone},
			{probeFirst, rttEvery, "a", false, probeSecond},
			{probeFirst, 0, "a", true, probeSecond},
			{probeSecond, probeEvery - 1, "a", true, probeNone},
			{probeSecond, probeEvery, "a", true, probeDoubts},
			{probeDoubts, 0, "b", true, probeFirst},
		} {
			if got := (probePlan{"a", c.last, time.Now().Add(-c.age), false, false}).due(c.path, c.resting, false); got != c.want {
				t.Errorf("case %d: %d, want %d", i, got, c.want)
			}
		}
		disturbed := probePlan{path: "a", last: probeSecond, at: time.Now().Add(-probeEvery), disturbed: true}
		if disturbed.due("a", true, false) != probeSecond || disturbed.due("a", false, false) != probeDoubts {
			t.Error("a round beside other work should be repeated, but only at rest")
		}
		for age, want := range map[time.Duration]probeKind{recheckEvery - 1: probeNone, recheckEvery: probeSecond} {
			if got := (probePlan{path: "a", last: probeSecond, at: time.Now().Add(-age)}).due("a", false, true); got != want {
				t.Errorf("contradicted, %v after a round: %d, want %d", age, got, want)
			}
		}
		for age, want := range map[time.Duration]probeKind{rttEvery - 1: probeNone, rttEvery: probeSecond} {
			if got := (probePlan{"a", probeFirst, time.Now().Add(-age), true, false}).due("a", true, false); got != want {
				t.Errorf("%v after a failed first round: %d, want %d", age, got, want)
			}
		}
	})
}

func TestOnlyDoubtfulFiguresAreProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBulkWays(func(member.ID, float64, float64) {})
		want := func(what string, after time.Duration, doubt bool) {
			t.Helper()
			if time.Sleep(after); b.inDoubt("n2", xfer.TCP) != doubt {
				t.Fatalf("%v after %s: doubt is %t", after, what, !doubt)
			}
		}
		want("nothing", 0, true)
		b.measured("n2", xfer.TCP, 100e6, true)
		want("a probe", 1000*time.Hour, false)
		b.moved("n2", xfer.TCP, 90e6, time.Second)
		want("a normal transfer", probeEvery, false)
		b.failed("n2", xfer.TCP, errors.New("lost"))
		want("a failure", 0, true)
		b.moved("n2", xfer.TCP, 10e6, time.Second)
		want("a slow transfer", probeEvery-1, false)
		want("a slow transfer", 1, true)
		for range 6 {
			b.measured("n2", xfer.TCP, 10e6, true)
		}
		want("probes that agree on a slow link", probeEvery, false)
		want("probes that agree on a slow link", slowEvery, true)
	})
}

func TestOverlappingTransfersMeasureNothing(t *testing.T) {
	var pulls overlaps
	outer := pulls.begin()
	inner := pulls.begin()
	if inner() || outer() || !pulls.begin()() {
		t.Error("only the third transfer was alone")
	}
}
