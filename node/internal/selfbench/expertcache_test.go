package selfbench

import (
	"slices"
	"testing"

	"tandem/node/internal/runner"
)

func TestExpertCacheIsKeptOnlyIfItIsFaster(t *testing.T) {
	const plainMs = 40
	for name, c := range map[string]struct {
		cachedMs float64 // 0: it does not load
		steps    []trialStep
		kept     bool
	}{
		"faster":       {25, []trialStep{trialMeasure, trialMeasure, trialReload, trialMeasure}, true},
		"within noise": {39, []trialStep{trialMeasure, trialMeasure, trialReload, trialMeasure, trialReload}, false},
		"slower":       {60, []trialStep{trialMeasure, trialMeasure, trialReload, trialMeasure, trialReload}, false},
		"no load":      {0, []trialStep{trialMeasure, trialMeasure, trialReload, trialFail}, false},
	} {
		var trial cacheTrial
		var steps []trialStep
		state := runner.ExpertCacheOff
		for step := trial.next(state, benchAgain); step != trialRest && len(steps) < 10; step = trial.next(state, benchAgain) {
			lost := state == runner.ExpertCacheOn && step == trialReload
			if (trial.next(state, benchAgain-1) == trialReload) != lost || trial.next(state, benchIdle-1) == trialMeasure {
				t.Errorf("%s: %+v waits for the wrong pause", name, trial)
			}
			switch steps = append(steps, step); {
			case step == trialFail:
				trial.Failed = true
			case step == trialMeasure && state == runner.ExpertCacheOn:
				trial.CachedMs = c.cachedMs
			case step == trialMeasure && len(steps) == 1: // on a busy host
				trial.notePlain(2 * plainMs)
			case step == trialMeasure:
				trial.notePlain(plainMs)
			case !trial.wantsCache():
				state = runner.ExpertCacheOff
			case c.cachedMs == 0:
				state = runner.ExpertCacheFailed
			default:
				state = runner.ExpertCacheOn
			}
		}
		if !slices.Equal(steps, c.steps) || trial.wantsCache() != c.kept || (state == runner.ExpertCacheOn) != c.kept {
			t.Errorf("%s: steps %v end in state %q with %+v, want %v", name, steps, state, trial, c.steps)
		}
		if trial.next(runner.ExpertCacheImpossible, benchAgain) != trialRest {
			t.Errorf("%s: a model without room for a cache is disturbed", name)
		}
	}
}

func TestARequestLoadsNoUnmeasuredExpertCache(t *testing.T) {
	trial := cacheTrial{PlainMs: 40}
	if trial.loadsCache(false) || !trial.loadsCache(true) {
		t.Error("only the trial should load an unmeasured cache")
	}
	trial.CachedMs = 20
	if !trial.loadsCache(false) {
		t.Error("the faster cache is not loaded")
	}
}
