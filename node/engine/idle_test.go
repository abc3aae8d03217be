package engine_test

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func backgroundPrefill(t *testing.T, tokens int) engine.Request {
	return engine.Request{Tokens: words(t, prompt(tokens)), MaxTokens: 1, Sampling: engine.Greedy(), Background: true, Keep: true}
}

// A request that arrives during any step of a background prefill has its first token one step later
// than on an idle engine, at most. The prefill then continues where it was.
func TestBackgroundPrefillCostsOneStep(t *testing.T) {
	for name, o := range map[string]enginetest.Options{"dense": {Batch: 128}, "hybrid": {Batch: 128, Recurrent: true, StateBytes: 64}} {
		for _, depth := range []int{1, 3} {
			for _, slots := range []int{1, 2} {
				for _, arrival := range []time.Duration{time.Millisecond, 30 * time.Millisecond, 75 * time.Millisecond} {
					synctest.Test(t, func(t *testing.T) {
						o.Sequences = slots
						request := engine.Request{Tokens: words(t, "Hello there."), MaxTokens: 1}
						idle := newStaged(t, o, depth)
						want, _ := ask(t, idle.engine(engine.Config{}), request)

						p := newStaged(t, o, depth)
						e := p.engine(engine.Config{})
						back := submit(t, e, backgroundPrefill(t, 2000))
						time.Sleep(arrival)
						synctest.Wait()
						completed := int(e.Stats().Steps)
						got, _ := ask(t, e, request)
						if steps := p.Steps() - completed; got != want || steps > idle.Steps()+1 {
							t.Errorf("%s, %d stages, %d slots: %q after %d steps; when idle %q after %d", name, depth, slots, got, steps, want, idle.Steps())
						}
						if _, err := back.Next(t.Context()); !errors.Is(err, engine.ErrGaveWay) {
							t.Fatal(err)
						}
						_, rest := ask(t, e, backgroundPrefill(t, 2000))
						if done := back.Result().KeptTokens; done == 0 || slots > 1 && done+rest.KeptTokens != 2000 {
							t.Errorf("%s, %d stages: it computed %d and then %d of 2000 tokens", name, depth, done, rest.KeptTokens)
						}
					})
				}
			}
		}
	}
}

func TestIdleWorkIsRecalled(t *testing.T) {
	a := engine.Spec{Name: "a"}
	for name, event := range map[string]func(g *garage, o *order){
		"a request":             func(g *garage, o *order) { o.user(g, g.Context(), "a", 0) },
		"one for another model": func(g *garage, o *order) { o.user(g, g.Context(), "b", 0) },
		"a swap":                func(g *garage, o *order) { o.user(g, g.Context(), "8big", 0) },
		"an unload":             func(g *garage, _ *order) { g.pool.Discard(a, "test") },
		"a swap on a stage":     func(g *garage, _ *order) { g.pool.Yield(a, "test") },
		"the end of keep-alive": func(*garage, *order) { time.Sleep(time.Hour - engine.IdleAfter) },
	} {
		t.Run(name, func(t *testing.T) {
			inGarage(t, engine.PoolConfig{MaxLoaded: 2}, func(g *garage) {
				var recalled atomic.Bool
				borrow := func(s engine.Spec) *engine.Lease { return g.pool.BorrowIdle(s, func() { recalled.Store(true) }) }
				if borrow(a) != nil {
					t.Fatal("it loaded a model")
				}
				g.acquire("b").Release(nil)
				g.acquire("a").Release(nil)
				if borrow(a) != nil {
					t.Fatal("the node is idle right after a request")
				}
				time.Sleep(engine.IdleAfter)
				before := g.pool.Residents()
				lease := borrow(a)
				if lease == nil || borrow(a) != nil || borrow(engine.Spec{Name: "b"}) != nil {
					t.Fatal("want one lease at a time")
				}
				if now := g.pool.Residents(); !slices.Equal(now, before) || recalled.Load() {
					t.Errorf("residents %+v, before %+v", now, before)
				}
				var o order
				event(g, &o)
				if synctest.Wait(); !recalled.Load() {
					t.Error("it was not recalled")
				}
				lease.Release(nil)
				o.done.Wait()
			})
		})
	}
}

func TestOnlyAComputingStageCrowdsAModel(t *testing.T) {
	inGarage(t, engine.PoolConfig{}, func(g *garage) {
		stage, err := g.pool.ReserveStage(g.Context(), engine.Spec{Name: "stage", Digest: "d"}, engine.Memory{Weights: gib}, "test", func() {})
		if err != nil {
			t.Fatal(err)
		}
		defer stage.Release()
		stage.Loaded()
		crowded := func() bool { return g.pool.Crowded(engine.Memory{Weights: gib}, 3*gib/2) }
		stage.Stepped()
		if !crowded() {
			t.Error("a model need not wait for a stage that computes")
		}
		time.Sleep(time.Minute)
		if crowded() {
			t.Error("a model must wait for a stage at rest")
		}
	})
}

func TestStagesShareIdleTime(t *testing.T) {
	inGarage(t, engine.PoolConfig{}, func(g *garage) {
		a := engine.Spec{Name: "a"}
		stage, err := g.pool.ReserveStage(g.Context(), engine.Spec{Name: "stage", Digest: "d"}, engine.Memory{Weights: gib}, "test", func() {})
		if err != nil {
			t.Fatal(err)
		}
		defer stage.Release()
		stage.Loaded()
		recalls := 0
		recall := func() { recalls++ }
		request := g.acquire("a")
		if stage.BorrowIdle(recall) != nil {
			t.Error("the stage is idle beside a request")
		}
		request.Release(nil)
		time.Sleep(engine.IdleAfter)
		release := stage.BorrowIdle(recall)
		g.acquire("a").Release(nil)
		release()

		time.Sleep(engine.IdleAfter)
		lease := g.pool.BorrowIdle(a, recall)
		stage.Requested()
		stage.Stepped()
		if lease.Release(nil); recalls != 2 || g.pool.Idle(a) {
			t.Errorf("%d of 2 were recalled; idle beside a stage that computes: %t", recalls, g.pool.Idle(a))
		}
	})
}
