package engine_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// withReplica runs a test in virtual time on two engines of two slots each.
func withReplica(t *testing.T, test func(t *testing.T, first, second *engine.Engine, replica *engine.Replica)) {
	synctest.Test(t, func(t *testing.T) {
		o, c := enginetest.Options{StepTime: 30 * time.Millisecond}, engine.Config{Parallel: 2, QueueLimit: 1}
		first, _ := start(t, o, c)
		second, _ := start(t, o, c)
		test(t, first, second, first.AddReplica(second))
	})
}

func longRequest(t *testing.T, text string) engine.Request {
	return engine.Request{Tokens: words(t, text), MaxTokens: 10, Sampling: engine.Sampling{IgnoreEOS: true, TopLogprobs: -1}}
}

func TestReplicasShareSlotsAndQueue(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, _ *engine.Replica) {
		for i, want := range []int{0, 1, 1, 2, 2} {
			submit(t, first, longRequest(t, fmt.Sprint(i)))
			time.Sleep(31 * time.Millisecond)
			if got := second.Stats().Running; got != want && i != 2 { // the third may go to either
				t.Errorf("the replica runs %d of %d requests, want %d", got, i+1, want)
			}
		}
		if s := first.Stats(); s.Slots != 4 || s.Running != 4 || s.Queued != 1 {
			t.Errorf("stats: %+v", s)
		}
		if _, err := first.Submit(t.Context(), longRequest(t, "x")); !errors.As(err, new(*engine.QueueFullError)) {
			t.Errorf("beyond the queue limit: %v", err)
		}
		time.Sleep(time.Minute)
	})
}

func TestConversationStaysOnItsReplica(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, _ *engine.Replica) {
		prompts := []string{strings.Repeat("a", 900), strings.Repeat("b", 900)}
		for _, p := range prompts {
			submit(t, first, longRequest(t, p))
		}
		time.Sleep(time.Minute)
		for _, p := range slices.Backward(prompts) {
			s := submit(t, first, longRequest(t, p+" and more"))
			time.Sleep(time.Minute)
			if got, want := s.Result().CachedTokens, len(words(t, p)); got < want {
				t.Errorf("%d of %d tokens were resident", got, want)
			}
		}
		if got := second.Stats().Generated; got != 20 {
			t.Errorf("the replica generated %d tokens, want 20", got)
		}
	})
}

func TestClosingReplicaFinishesItsRequests(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, replica *engine.Replica) {
		submit(t, first, longRequest(t, "a"))
		submit(t, first, longRequest(t, "b"))
		replica.Close(t.Context())
		submit(t, first, longRequest(t, "b"))
		time.Sleep(time.Minute)
		if s := first.Stats(); s.Generated != 30 || s.Slots != 2 || second.Stats().Generated != 10 {
			t.Errorf("stats: %+v", s)
		}
	})
}

func TestReservationEvictsAndYields(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 1}, func(g *garage) {
		g.acquire("5a").Release(nil)
		wanted, want := context.WithCancel(g.Context())
		defer want()
		release, err := g.pool.Reserve(g.Context(), "stage", engine.Memory{Weights: 6 * gib}, want)
		if err != nil {
			g.Fatal(err)
		}
		g.acquire("2b").Release(nil)
		if g.expectLog("+5a -5a +2b"); wanted.Err() != nil {
			g.Error("the reservation was recalled although there was room")
		}
		context.AfterFunc(wanted, release)
		g.acquire("5a").Release(nil)
		if wanted.Err() == nil {
			g.Error("reserved memory was used twice")
		}
	})
}

func TestSpareMemoryGoesBeforeAnEngine(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 2, GPUBudget: 8 * gib}, func(g *garage) {
		g.acquire("4gpu").Release(nil)
		wanted, want := context.WithCancel(g.Context())
		defer want()
		release, ok := g.pool.ReserveSpare("4gpu", engine.Memory{Device: 4 * gib}, want)
		if _, twice := g.pool.ReserveSpare("4gpu", engine.Memory{Device: gib}, want); !ok || twice {
			g.Fatalf("reserved: %v, and beyond the budget: %v", ok, twice)
		}
		context.AfterFunc(wanted, release)
		g.acquire("3gpu").Release(nil)
		g.expectLog("+4gpu +3gpu")
	})
}

func TestPoolLimitCoversHostAndGPUs(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 4, GPUBudget: 8 * gib, Limit: 5 * gib}, func(g *garage) {
		g.acquire("3gpu").Release(nil)
		g.acquire("3host").Release(nil)
		g.expectLog("+3gpu -3gpu +3host")
	})
}

func TestOneUserEndsUpOnTheFasterReplica(t *testing.T) {
	for name, c := range map[string]struct {
		step     time.Duration
		factor   float64
		requests int64 // of six, on the replica
	}{
		"faster than expected": {10 * time.Millisecond, 1, 5},
		"slower than expected": {90 * time.Millisecond, 1, 1},
		"known to be slower":   {90 * time.Millisecond, 3, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			first, _ := start(t, enginetest.Options{StepTime: 30 * time.Millisecond}, engine.Config{Parallel: 2})
			second, _ := start(t, enginetest.Options{StepTime: c.step}, engine.Config{Parallel: 2})
			first.AddUnequalReplica(second, c.factor)
			for i := range 6 {
				submit(t, first, longRequest(t, fmt.Sprint(i)))
				time.Sleep(time.Minute)
			}
			if got := second.Stats().Generated / 10; got != c.requests {
				t.Errorf("%s: the replica served %d requests, want %d", name, got, c.requests)
			}
		})
	}
}

// contendedGPU is a backend whose steps take longer while another program uses its GPU.
type contendedGPU struct {
	engine.Backend
	game atomic.Bool
}

func (b *contendedGPU) Decode(batch *engine.Batch) error {
	if b.game.Load() {
		time.Sleep(120 * time.Millisecond)
	}
	return b.Backend.Decode(batch)
}

func TestAReplicaThatAGameHadSlowedGetsWorkAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gpu := &contendedGPU{Backend: enginetest.New(enginetest.Options{StepTime: 30 * time.Millisecond})}
		fast := engine.New(gpu, engine.Config{Parallel: 1})
		defer fast.Close(context.Background())
		slow, _ := start(t, enginetest.Options{StepTime: 60 * time.Millisecond}, engine.Config{Parallel: 1})
		fast.AddUnequalReplica(slow, 2)
		onSlow := func(rounds, streams int) int64 {
			before := slow.Stats().Generated
			for range rounds {
				for i := range streams {
					r := longRequest(t, fmt.Sprint(time.Now().Unix(), i))
					r.MaxTokens = 100
					submit(t, fast, r)
				}
				time.Sleep(time.Minute)
			}
			return (slow.Stats().Generated - before) / 100
		}
		gpu.game.Store(true)
		onSlow(1, 2)
		if got := onSlow(20, 1); got < 18 {
			t.Errorf("during the game, the other card served %d of 20 requests", got)
		}
		gpu.game.Store(false)
		onSlow(12, 1)
		if got := onSlow(5, 1); got > 0 {
			t.Errorf("after the game, the slower card served %d of 5 requests", got)
		}
	})
}
