package reports_test

import (
	"math"
	"testing"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/scheduler"
)

func TestLoadTimesFollowTheLargestLoad(t *testing.T) {
	const size = 8 << 30
	list := []models.Model{{Name: "tiny", Size: 1 << 20}, {Name: "half", Size: size / 2}, {Name: "twice", Size: 2 * size}}
	load := func(name string, seconds time.Duration) engine.Change {
		return engine.Change{Loaded: true, Resident: engine.Resident{Name: name, Kind: engine.KindEngine, LoadTime: seconds * time.Second}}
	}
	stage := load("twice", 1)
	stage.Kind = engine.KindStage
	assumed := scheduler.EstimatedLoadMs(size)
	for name, c := range map[string]struct {
		changes []engine.Change
		wantMs  float64
	}{
		"no load":                   {nil, assumed},
		"a fast disk":               {[]engine.Change{load("half", 2), load("tiny", 1)}, 4000},
		"a slow disk":               {[]engine.Change{load("twice", 160)}, 80_000},
		"the page cache is lost":    {[]engine.Change{load("twice", 2), load("twice", 40)}, 20_000},
		"only overhead":             {[]engine.Change{load("tiny", 1)}, assumed},
		"a stage, and a model gone": {[]engine.Change{stage, load("deleted", 1)}, assumed},
	} {
		if got := reports.LargestLoad(c.changes, list).Ms(size); math.Abs(got-c.wantMs) > c.wantMs/50 {
			t.Errorf("%s: %.0f ms, want %.0f", name, got, c.wantMs)
		}
	}
}
