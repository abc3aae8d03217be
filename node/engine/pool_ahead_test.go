package engine_test

import (
	"errors"
	"testing"
	"time"

	"tandem/node/engine"
)

func (g *garage) loadAhead(name string) (*engine.Ahead, error) {
	return g.pool.LoadAhead(g.Context(), engine.Spec{Name: name}, "a guess", 10*time.Minute)
}

func TestLoadAheadTakesOnlyFreeMemory(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 3}, func(g *garage) {
		g.acquire("4a").Release(nil)
		if _, err := g.loadAhead("5b"); !errors.Is(err, engine.ErrNoFreeMemory) {
			g.Errorf("beside an idle model: %v", err)
		}
		if a, err := g.loadAhead("4a"); a != nil || err != nil {
			g.Errorf("of a resident: %v, %v", a, err)
		}
		if _, err := g.loadAhead("4c"); err != nil {
			g.Fatal(err)
		}
		g.acquire("4d").Release(nil)
		g.expectLog("+4a +4c -4c +4d")
	})
}

func TestAModelLoadedAheadExpiresUnlessItIsUsed(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 2}, func(g *garage) {
		wrong, err1 := g.loadAhead("wrong")
		right, err2 := g.loadAhead("right")
		if err := errors.Join(err1, err2); err != nil {
			g.Fatal(err)
		}
		g.acquire("right").Release(nil)
		<-time.After(11 * time.Minute)
		g.expectLog("+wrong +right -wrong")
		if <-wrong.Gone(); wrong.Used() || !right.Used() {
			g.Errorf("used: %v and %v", wrong.Used(), right.Used())
		}
	})
}
