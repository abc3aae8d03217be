package engines

import (
	"encoding/json"
	"math"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/internal/layout"
)

// speedRatio is that of the cards A and B.
func speedRatio(e *Engine) float64 {
	return math.Round(100*e.Devices()[1].Speed.Decode/e.Devices()[2].Speed.Decode) / 100
}

func TestARunningNodeCorrectsACard(t *testing.T) {
	c := installed(t)
	synctest.Test(t, func(t *testing.T) {
		s, d := machine(c, "gpu", 2, map[string]string{"A": "slow", "B": "fast"})
		e := s.Default()
		e.MeasureGPUs(t.Context())
		for i, step := range []struct {
			after time.Duration
			a     string
			due   bool
			ratio float64
		}{
			{time.Minute, "fast", false, 0.25},
			{cardTrust, "fast", true, 1},
			{cardTrust, "slow", true, 1}, // a game
			{cardTrust, "fast", true, 1},
			{cardTrust, "slow", false, 1},
			{4 * cardTrust, "slow", true, 1},
			{cardTrust, "slow", true, 0.25}, // a power limit
		} {
			time.Sleep(step.after)
			d.faults["A"] = step.a
			due := e.GPUsAreDue()
			if due {
				e.RemeasureGPUs(t.Context())
			}
			if due != step.due || speedRatio(e) != step.ratio {
				t.Errorf("step %d: due %v, ratio %v; want %+v", i, due, speedRatio(e), step)
			}
		}
	})
}

func TestEachRateOfACardIsCorrectedByItself(t *testing.T) {
	mixed := layout.Speed{Prefill: 9e12, Decode: 600e9}
	c := card{speed: layout.Speed{Prefill: 20e12, Decode: 150e9}}.with(mixed, time.Now())
	if want := (layout.Speed{Prefill: 20e12, Decode: 600e9}); c.speed != want {
		t.Errorf("after one result: %+v, want %+v", c.speed, want)
	}
	if c = c.with(mixed, time.Now()); c.speed != mixed {
		t.Errorf("after it was repeated: %+v, want %+v", c.speed, mixed)
	}
}

func TestAFullCardIsMeasuredOnceItHasRoom(t *testing.T) {
	c := installed(t)
	synctest.Test(t, func(t *testing.T) {
		s, d := machine(c, "gpu", 2, map[string]string{"A": "fast", "B": "slow"})
		d.devices[1].FreeBytes, d.devices[1].TotalBytes = 0, 24<<30
		e := s.Default()
		if e.MeasureGPUs(t.Context()); d.loads != 1 || speedRatio(e) != 0 {
			t.Fatalf("%d loads beside a game, and the ratio %v", d.loads, speedRatio(e))
		}
		d.devices[1].FreeBytes = 20 << 30
		if !e.GPUsAreDue() {
			t.Fatal("a pause would not measure the card")
		}
		if e.RemeasureGPUs(t.Context()); d.loads != 2 || !e.Devices()[1].Speed.Known() {
			t.Errorf("%d loads after the game: %+v", d.loads, e.Devices())
		}
	})
}

func TestSpeedsOfRelease060AreUsedAndChecked(t *testing.T) {
	c := installed(t)
	synctest.Test(t, func(t *testing.T) {
		s, _ := machine(c, "gpu", 2, nil)
		dir, _ := json.Marshal(s.Default().Dir)
		old := `{"engine":` + string(dir) + `,"threads":0,"gpus":{},"cards":{"card A":{"prefill":1e7,"decode":1e6},"card B":{"prefill":2e7,"decode":2e6}}}`
		if err := os.WriteFile(s.speedFile(), []byte(old), 0o600); err != nil {
			t.Fatal(err)
		}
		s, _ = machine(c, "gpu", 2, map[string]string{"A": "fast", "B": "fast"})
		e := s.Default()
		saved := speedRatio(e)
		if e.MeasureGPUs(t.Context()); saved != 0.5 || speedRatio(e) != 1 {
			t.Errorf("the ratio is %v from the file and %v after a check, want 0.5 and 1", saved, speedRatio(e))
		}
	})
}
