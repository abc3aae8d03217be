package selfbench

import (
	"context"
	"slices"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

const (
	// cacheTrialTime is what an unasked trial measures each of its two layouts for. A request that
	// comes meanwhile may wait for a load.
	cacheTrialTime = 12 * time.Second
	// cachePauseMax keeps the doubling of a pause from overflowing.
	cachePauseMax = 365 * 24 * time.Hour
	// pauseFactor is how many times its own length a trial waits for. If a pause may end at any share of
	// its age, a request then meets one trial in ten. The trial is needed once, so it can wait for a real break.
	pauseFactor = 9
)

// cacheTrial is the trial of an expert cache as releases up to 0.7.0 store it, and as a status shows it.
type cacheTrial struct {
	PlainMs  float64 `json:"plain_ms,omitempty"` // per token; 0: not measured yet
	CachedMs float64 `json:"cached_ms,omitempty"`
	Failed   bool    `json:"failed,omitempty"`   // to load or to compute with the cache
	Repeated bool    `json:"repeated,omitempty"` // PlainMs is the best of several
}

// results are zero unless the trial has ended.
func (t cacheTrial) results() (plain, cached capacity.Result) {
	switch {
	case t.Failed:
		cached.Problem = "it failed in an earlier trial"
	case t.PlainMs > 0 && t.CachedMs > 0:
		plain.Decode = 1000 / t.PlainMs
		cached.Decode = 1000 / t.CachedMs
	}
	return plain, cached
}

// EarlierTrial is the runner's hook of that name.
func (b *Bench) EarlierTrial(m models.Model) (plain, cached capacity.Result) {
	f, _ := b.Results(m)
	return f.ExpertCache.results()
}

// noteExpertCache copies the result of a whole model's expert cache into its figures.
func (b *Bench) noteExpertCache(m models.Model, results capacity.Results) {
	i := slices.IndexFunc(results, func(r capacity.Result) bool { return r.ExpertCache && r.Nodes == "" })
	if i < 0 {
		return
	}
	k := results[i].Kind
	k.ExpertCache = false
	plain, measured := results.Of(k)
	b.mu.Lock()
	defer b.mu.Unlock()
	if f, ok := b.figures[b.keyLocked(m)]; ok && measured {
		f.ExpertCache = cacheTrial{PlainMs: 1000 / plain.Decode, CachedMs: 1000 / results[i].Decode, Repeated: true}
		b.figures[b.keyLocked(m)], b.unsaved = f, true
	}
}

// tryExpertCache measures a model that has experts on a CPU with and without llama.cpp's cache of them, once, in a
// pause. It reports whether it did. Each attempt doubles the pause that the next one waits for.
func (b *Bench) tryExpertCache(ctx context.Context, model models.Model, m engine.LoadedModel) bool {
	loaded := b.runner.Serving(m.Spec)
	if loaded == nil || !loaded.HasExpertsOnCPU() || loaded.Kind().ExpertCache || b.runner.Cramped(model) || !b.quiet() {
		return false
	}
	idle := min(time.Since(m.Stats.Used), time.Since(loaded.Since))
	if idle < max(benchAgain, b.cachePauses[model.Digest]) {
		return false
	}
	cached := loaded.Kind()
	cached.ExpertCache = true
	_, tried := b.runner.Layouts.Results(model).Of(cached)
	_, earlier := b.EarlierTrial(model)
	if _, known := b.Results(model); !known || tried || cached.Nodes == "" && earlier != (capacity.Result{}) {
		return false
	}

	defer b.env.Activity.Hold()()
	ctx, cancel := context.WithTimeoutCause(ctx, trialLimit, errTimeLimit)
	defer cancel()
	candidates := slices.DeleteFunc(b.runner.Candidates(ctx, model), func(c runner.Candidate) bool { return c.Kind != loaded.Kind() && c.Kind != cached })
	var t *layoutTrial
	if len(candidates) > 1 {
		t = b.newTrial(model, candidates, cacheTrialTime)
		if pause := time.Duration(pauseFactor * t.report.Seconds * float64(time.Second)); idle < pause {
			b.cachePauses[model.Digest] = pause
			return false
		}
	}
	b.cachePauses[model.Digest] = 2 * min(idle, cachePauseMax)
	if t == nil || len(t.candidates) < 2 {
		return false
	}
	b.env.Log.Info("measuring a model with an expert cache", "model", model.Name, "seconds", int(t.report.Seconds))
	t.run(ctx)
	return true
}
