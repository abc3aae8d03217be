package alias

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tandem/node/internal/fleet"
	"tandem/scheduler"
)

func TestOrder(t *testing.T) {
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 0))
		limit := time.Duration(r.IntN(3)) * 10 * time.Second
		var options []option
		firstInTime, soonest := -1, -1
		for i := range 1 + r.IntN(5) {
			wait := fleet.Wait{Time: time.Duration(r.IntN(40)) * time.Second, Failing: r.IntN(6) == 0}
			err := []error{nil, nil, nil, &scheduler.Busy{}, &scheduler.NotReadyError{Why: "paused"}}[r.IntN(5)]
			options = append(options, judge(fmt.Sprint("m", i), wait, err, limit))
			if err != nil || wait.Failing {
				continue
			}
			if firstInTime < 0 && (limit == 0 || wait.Time <= limit) {
				firstInTime = i
			}
			if soonest < 0 || wait.Time < options[soonest].wait.Time {
				soonest = i
			}
		}
		got, want := order(options), firstInTime
		if want < 0 {
			want = soonest
		}
		if want >= 0 && got[0] != want {
			t.Fatalf("seed %d: order %v of %+v, want %d first", seed, got, options, want)
		}
		if slices.ContainsFunc(options[:got[0]], func(o option) bool { return o.why == "" }) {
			t.Fatalf("seed %d: a model is passed over without a reason: %v of %+v", seed, got, options)
		}
		if slices.Sort(got); len(slices.Compact(got)) != len(options) {
			t.Fatalf("seed %d: not every model is tried: %v", seed, got)
		}
	}
}
