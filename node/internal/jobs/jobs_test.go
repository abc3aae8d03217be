package jobs

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/internal/proc"
)

// wantFor calls Want every second.
func wantFor(r *Runner[string], d time.Duration, wanted map[string]Job) {
	for range d / time.Second {
		r.Want(wanted)
		time.Sleep(time.Second)
		synctest.Wait()
	}
}

func TestFailuresBackOffAndAreReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, reported := time.Now(), 0
		var runs []int
		r := New(&proc.Env{Stopping: t.Context()}, Pauses{Min: time.Second, Max: 4 * time.Second}, func(string, error) { reported++ })
		wantFor(r, 12*time.Second, map[string]Job{"a": {Run: func(context.Context) error {
			runs = append(runs, int(time.Since(began).Seconds()))
			return errors.New("disk full")
		}}})
		if want := []int{0, 1, 3, 7, 11}; !slices.Equal(runs, want) || reported != 1 {
			t.Errorf("ran at seconds %v, want %v; reported %d times, want once", runs, want, reported)
		}
		if r.Failures()["a"].Err == nil {
			t.Error("the failure is not listed")
		}
		wantFor(r, 10*time.Second, nil)
		if left := r.Failures(); len(left) > 0 {
			t.Errorf("an unwanted job is still listed: %v", left)
		}
	})
}

func TestOnlyACancellableJobEndsWhenItIsNotWanted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		running := map[bool]chan struct{}{true: make(chan struct{}, 5), false: make(chan struct{}, 5)}
		job := func(cancel bool) Job {
			return Job{Cancel: cancel, Run: func(ctx context.Context) error {
				running[cancel] <- struct{}{}
				<-ctx.Done()
				<-running[cancel]
				return ctx.Err()
			}}
		}
		r := New(&proc.Env{Stopping: t.Context()}, Pauses{}, func(name string, err error) { t.Errorf("%s failed: %v", name, err) })
		wantFor(r, 3*time.Second, map[string]Job{"copy": job(true), "delete": job(false)})
		wantFor(r, time.Second, nil)
		if len(running[true]) != 0 || len(running[false]) != 1 {
			t.Errorf("%d cancellable jobs and %d others run, want 0 and 1", len(running[true]), len(running[false]))
		}
	})
}
