package wake

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/scheduler"
)

const timeout = 90 * time.Second

// withSleepers runs a test in virtual time, in which attic and cellar sleep. packets counts the wakes sent.
func withSleepers(t *testing.T, test func(t *testing.T, ss *Sleepers, packets *atomic.Int64)) {
	synctest.Test(t, func(t *testing.T) {
		var packets atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		env := &proc.Env{Log: slog.New(slog.DiscardHandler), Events: event.NewHub("desk"), Requests: ctx,
			Config: config.Config{WakeTimeout: timeout, WakePeer: func(string) { packets.Add(1) }}}
		defer env.Wait()
		defer cancel()
		ss := New(Options{Env: env, Relays: func() []member.ID { return nil }})
		for name, wakeMs := range map[string]float64{"attic": 4000, "cellar": 0} {
			ss.Add(&reports.Sleeper{Member: member.Member{ID: member.ID(name), Name: name}, Cards: []contract.Model{{Name: "m:latest", Digest: name}}}, wakeMs)
		}
		test(t, ss, &packets)
	})
}

func TestWaitersShareOneAttempt(t *testing.T) {
	withSleepers(t, func(t *testing.T, ss *Sleepers, packets *atomic.Int64) {
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := ss.Wake(impatient, "attic"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the client that left got %v", err)
		}
		done := make(chan error)
		go func() { done <- ss.Wake(t.Context(), "attic", "awake") }()
		time.Sleep(2200 * time.Millisecond)
		if took := ss.Remove("attic", true); took != 3200*time.Millisecond {
			t.Errorf("the wake took %v", took)
		}
		if err := <-done; err != nil || ss.Asleep("attic") {
			t.Errorf("after the wake: %v", err)
		}
		time.Sleep(time.Minute)
		if got := packets.Load(); got != 7 {
			t.Errorf("%d packets, want one every half second until it woke", got)
		}
	})
}

func TestANodeThatDoesNotWakeIsAvoided(t *testing.T) {
	withSleepers(t, func(t *testing.T, ss *Sleepers, packets *atomic.Int64) {
		byName := reports.Target{Model: models.Model{Name: "m"}}
		if got := ss.Holding(byName); !slices.Equal(got, []member.ID{"attic", "cellar"}) {
			t.Errorf("the one that wakes sooner is not first: %v", got)
		}
		for _, want := range []time.Duration{timeout, 0} { // the second request fails at once
			began := time.Now()
			e, _ := errors.AsType[*contract.Error](ss.Wake(t.Context(), "attic"))
			if e == nil || e.Code != CodeNotWoken || !strings.Contains(e.Message, "--wake-timeout") || time.Since(began) != want {
				t.Errorf("after %v: %v", time.Since(began), e)
			}
		}
		node := scheduler.Node{ID: "attic"}
		if ss.Describe(&node) || node.Mark.Term != wakeAvoid || len(ss.Problems()) != 1 || ss.Holding(byName)[0] != "cellar" {
			t.Errorf("%+v, with the problems %q", node, ss.Problems())
		}
		time.Sleep(wakePause)
		before := packets.Load()
		go func() { _ = ss.Wake(t.Context(), "attic") }()
		synctest.Wait()
		if packets.Load() == before {
			t.Error("it is never tried again")
		}
	})
}

func TestAnOverdueWakeIsExpectedToTakeLonger(t *testing.T) {
	withSleepers(t, func(t *testing.T, ss *Sleepers, _ *atomic.Int64) {
		done := make(chan error)
		go func() { done <- ss.Wake(t.Context(), "attic") }()
		for _, c := range []struct {
			pause time.Duration
			want  float64
		}{{time.Second, 3000}, {19 * time.Second, 10_000}} {
			time.Sleep(c.pause)
			if node := (scheduler.Node{ID: "attic"}); !ss.Describe(&node) || node.WakeMs != c.want {
				t.Errorf("%v ms, want %v", node.WakeMs, c.want)
			}
		}
		ss.Remove("attic", false)
		if err := <-done; err == nil || !strings.Contains(err.Error(), "no longer in the cluster") {
			t.Errorf("the wake of a removed node: %v", err)
		}
	})
}

func TestOnlyAFailureDuringASleepIsRepeated(t *testing.T) {
	withSleepers(t, func(t *testing.T, ss *Sleepers, _ *atomic.Int64) {
		for fallsAsleep, want := range map[bool]int{false: 1, true: 1 + sleepRetries} {
			var attempts int
			err := ss.DespiteSleep(t.Context(), func() error {
				attempts++
				if fallsAsleep {
					ss.Add(&reports.Sleeper{Member: member.Member{ID: "laptop"}}, 0)
				}
				return errors.New("lost")
			})
			if err == nil || attempts != want {
				t.Errorf("%d attempts, want %d: %v", attempts, want, err)
			}
		}
	})
}
