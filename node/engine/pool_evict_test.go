package engine_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
)

var forever = time.Duration(-1)

func residentNames(residents []engine.Resident) (names []string) {
	for _, r := range residents {
		names = append(names, r.Name)
	}
	return names
}

func (g *garage) use(s engine.Spec, keepAlive *time.Duration) {
	g.Helper()
	l, err := g.pool.Acquire(g.Context(), s)
	if err != nil {
		g.Fatal(err)
	}
	l.Release(keepAlive)
}

func TestEvictionOrder(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 8}, func(g *garage) {
		g.pool.SetHolds(map[string]engine.Hold{"pinned": engine.HoldPin, "planned": engine.HoldPlan})
		g.use(engine.Spec{Name: "pinned", Digest: "pinned"}, new(time.Duration))
		g.use(engine.Spec{Name: "held"}, &forever)
		g.use(engine.Spec{Name: "planned", Digest: "planned"}, nil)
		defer g.acquire("busy").Release(nil)
		for _, name := range []string{"popular", "popular", "popular", "rare"} {
			g.acquire(name).Release(nil)
		}
		want := []string{"rare", "popular", "busy", "planned", "held", "pinned"}
		if got := residentNames(g.pool.Residents()); !slices.Equal(got, want) {
			g.Errorf("order %q, want %q", got, want)
		}
		if victims, fits := g.pool.Victims(engine.Memory{Weights: 4 * gib}, 8*gib); !fits || !slices.Equal(residentNames(victims), want[:2]) {
			g.Errorf("4 GiB would evict %+v", victims)
		}
		time.Sleep(100 * time.Hour)
		synctest.Wait()
		if got := residentNames(g.pool.Residents()); !slices.Equal(got, []string{"busy", "held", "pinned"}) {
			g.Errorf("%q have not expired", got)
		}
		g.pool.SetHolds(nil)
		g.expectLog("+pinned +held +planned +busy +popular +rare -planned -popular -rare -pinned")
	})
}

func TestSmallModelStaysIfALargeOneMustGoAnyway(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 8}, func(g *garage) {
		for _, name := range []string{"1a", "5b", "6c"} {
			g.acquire(name).Release(nil)
		}
		g.expectLog("+1a +5b -5b +6c")
		c := g.pool.Changes()[2]
		if c.Name != "5b" || c.Loaded || c.Reason != "its memory is needed for 6c" {
			g.Errorf("recorded %+v", c)
		}
		if got := g.pool.Displaced(); !slices.Equal(got, []engine.Memory{{Weights: 5 * gib}}) {
			g.Errorf("displaced: %+v", got)
		}
	})
}

func TestKeepAliveSurvivesAReloadButNotAStop(t *testing.T) {
	inGarage(t, engine.PoolConfig{}, func(g *garage) {
		g.acquire("a").Release(&forever)
		g.acquire("a").Retire("a longer context")
		g.acquire("a").Release(nil)
		if l := g.pool.Loaded(); !l[0].Expires.IsZero() {
			g.Errorf("it expires at %v", l[0].Expires)
		}
		if err := g.pool.Unload(g.Context(), "a"); err != nil {
			g.Fatal(err)
		}
		g.acquire("a").Release(nil)
		if l := g.pool.Loaded(); time.Until(l[0].Expires) != time.Hour {
			g.Errorf("after a stop it expires at %v", l[0].Expires)
		}
	})
}

func TestOnlyRequestsAreDemand(t *testing.T) {
	inGarage(t, engine.PoolConfig{}, func(g *garage) {
		a := engine.Spec{Name: "a"}
		l, err := g.pool.Preload(g.Context(), a, "a pin")
		if err != nil {
			g.Fatal(err)
		}
		l.Release(nil)
		g.use(a, nil)
		time.Sleep(engine.DemandWindow)
		g.pool.Borrow(a).Release(nil)
		r, want := g.pool.Residents()[0], 1/math.E/engine.DemandWindow.Seconds()
		if math.Abs(r.Demand/want-1) > 1e-9 || r.Reason != "a pin" || r.LoadTime != loadTime {
			g.Errorf("%+v, want a demand of %g", r, want)
		}
		if left := time.Until(g.pool.Loaded()[0].Expires); left != time.Hour-engine.DemandWindow {
			g.Errorf("it stays for %v after it was borrowed", left)
		}
	})
}

func TestPoolRemembersFewModels(t *testing.T) {
	inGarage(t, engine.PoolConfig{}, func(g *garage) {
		for i := range 300 {
			if _, err := g.pool.Acquire(g.Context(), engine.Spec{Name: fmt.Sprint(i), Path: "missing"}); err == nil {
				g.Fatal("it was loaded")
			}
		}
		if n := len(g.pool.Demands()); n != 256 {
			g.Errorf("%d models", n)
		}
	})
}

func TestEnginesAreSharedByWeights(t *testing.T) {
	first := engine.Spec{Name: "a", Path: "p"}
	for _, tt := range []struct {
		second engine.Spec
		share  bool
		log    string
	}{
		{engine.Spec{Name: "b", Path: "p"}, true, "+a"},
		{engine.Spec{Name: "b", Path: "q", Digest: "d"}, true, "+a"},
		{engine.Spec{Name: "b", Path: "p", Digest: "overwritten"}, true, "+a +b"},
		{engine.Spec{Name: "b", Path: "p", Variant: "adapter"}, true, "+a +b"},
		{engine.Spec{Name: "b", Path: "p", Embeddings: true}, true, "+a +b"},
		{engine.Spec{Name: "b", Path: "p"}, false, "+a +b"},
	} {
		inGarage(t, engine.PoolConfig{MaxLoaded: 2, ShareWeights: tt.share}, func(g *garage) {
			g.use(first, nil)
			g.pool.Identify(first, "d")
			g.use(tt.second, nil)
			g.expectLog(tt.log)
		})
	}
}

func TestHeldStageGoesAfterAnEngine(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 8}, func(g *garage) {
		stage, err := g.pool.ReserveStage(g.Context(), engine.Spec{Name: "stage", Digest: "d"}, engine.Memory{Weights: gib}, "", func() {})
		if err != nil {
			g.Fatal(err)
		}
		defer stage.Release()
		stage.Loaded()
		g.acquire("a").Release(nil)
		for _, step := range []struct {
			do    func()
			first string
		}{
			{func() {}, "stage"},
			{stage.Stepped, "a"},
			{func() { time.Sleep(time.Minute) }, "stage"},
			{func() { stage.Keep(true) }, "a"},
		} {
			if step.do(); g.pool.Residents()[0].Name != step.first {
				g.Errorf("%+v, want %s first", g.pool.Residents(), step.first)
			}
		}
	})
}

func TestLoadingStageIsWantedOnlyByThoseWhoStillWait(t *testing.T) {
	for _, leaves := range []bool{false, true} {
		inGarage(t, engine.PoolConfig{}, func(g *garage) {
			var wanted atomic.Bool
			stage, err := g.pool.ReserveStage(g.Context(), engine.Spec{Name: "stage", Digest: "d"}, engine.Memory{Weights: 8 * gib}, "", func() { wanted.Store(true) })
			if err != nil {
				g.Fatal(err)
			}
			defer stage.Release()
			ctx, leave := context.WithCancel(g.Context())
			defer synctest.Wait()
			defer leave()
			go func() { _, _ = g.pool.Acquire(ctx, engine.Spec{Name: "a", Path: "a"}) }()
			synctest.Wait()
			if leaves {
				leave()
				synctest.Wait()
			}
			stage.Loaded()
			if leaving := g.pool.Residents()[0].Leaving; wanted.Load() == leaves || leaving == leaves {
				g.Errorf("the waiter has left: %v; the stage is wanted: %v, leaving: %v", leaves, wanted.Load(), leaving)
			}
		})
	}
}
