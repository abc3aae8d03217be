package selfbench

import (
	"context"
	"errors"
	"math"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// cacheTrial compares a model's decode speed without and with llama.cpp's expert cache. Prefill
// is left out: either way it copies to the GPU the experts that are not there.
type cacheTrial struct {
	PlainMs  float64 `json:"plain_ms,omitempty"` // per token; 0: not measured yet
	CachedMs float64 `json:"cached_ms,omitempty"`
	Failed   bool    `json:"failed,omitempty"` // to load or to compute with the cache
	// Repeated says that PlainMs is the better of two. The first follows a start, when the host is often busy.
	Repeated bool `json:"repeated,omitempty"`
}

// cacheTrials are those of a model on this node alone, and of the pipeline that this node leads.
type cacheTrials struct {
	ExpertCache      cacheTrial `json:"expert_cache,omitzero"`
	SplitExpertCache cacheTrial `json:"split_expert_cache,omitzero"`
}

func (t *cacheTrials) trial(split bool) *cacheTrial {
	if split {
		return &t.SplitExpertCache
	}
	return &t.ExpertCache
}

const (
	// cacheGain is how many times faster the cache must be, so that noise does not decide.
	cacheGain = 1.05
	// trialTokens are sampled after each of trialPrompts.
	trialTokens = 96
)

// trialPrompts start ordinary texts, the first one only as a warm-up. The synthetic prompts of the
// other measurements end in loops, which would always hit the cache.
var trialPrompts = []string{
	"The history of the printing press begins",
	"// Package lru implements a cache with a size limit and expiry.\npackage lru\n\n",
	"Question: How does a heat pump work, and when does it beat a gas boiler?\nAnswer:",
	"import argparse\nimport csv\n\n# Prints the monthly totals of a bank statement.\n",
}

// wantsCache reports whether the model should be loaded with the cache: to try it, or because it won.
func (t cacheTrial) wantsCache() bool {
	return !t.Failed && t.PlainMs > 0 && t.CachedMs*cacheGain < t.PlainMs
}

// loadsCache reports whether a load gets the cache. Until it has won, only the reload of the trial
// does: a load for a request would keep it unmeasured for a whole session.
func (t cacheTrial) loadsCache(byTrial bool) bool {
	return t.wantsCache() && (byTrial || t.CachedMs > 0)
}

func (t *cacheTrial) notePlain(ms float64) {
	t.Repeated = t.PlainMs > 0
	if !t.Repeated || ms < t.PlainMs {
		t.PlainMs = ms
	}
}

type trialStep int

const (
	trialRest trialStep = iota
	trialMeasure
	trialReload
	trialFail
)

// next is what a trial needs of a model that is loaded in a state, and idle for so long. A reload
// would delay a request, so it waits for a longer pause than a measurement, which gives way. A cache
// that has lost slows every request, so it goes at once.
func (t cacheTrial) next(state runner.ExpertCacheState, idle time.Duration) trialStep {
	on := state == runner.ExpertCacheOn
	switch {
	case state == runner.ExpertCacheFailed && !t.Failed:
		return trialFail
	case state == runner.ExpertCacheImpossible || idle < benchIdle:
		return trialRest
	case !on && t.wantsCache() && t.CachedMs == 0 && !t.Repeated && idle >= benchAgain:
		return trialMeasure
	case on != t.wantsCache() && (on || idle >= benchAgain):
		return trialReload
	case !t.Failed && (on && t.CachedMs == 0 || !on && t.PlainMs == 0):
		return trialMeasure
	}
	return trialRest
}

// WantsExpertCache is the runner's hook of that name.
func (b *Bench) WantsExpertCache(m models.Model, split bool) bool {
	f, _ := b.Results(m)
	return f.trial(split).loadsCache(b.reloading.Load())
}

// tryExpertCache takes the next step of a model's trial, and reports whether there was one.
func (b *Bench) tryExpertCache(ctx context.Context, model models.Model, m engine.LoadedModel) bool {
	loaded := b.runner.Serving(m.Spec)
	if loaded == nil || loaded.ExpertCache == runner.ExpertCacheImpossible || !b.quiet() {
		return false
	}
	if b.runner.Cramped(model) { // its results are kept apart, where no load looks for them
		return false
	}
	f, known := b.Results(model)
	trial := f.trial(loaded.Pipeline != nil)
	step := trial.next(loaded.ExpertCache, min(time.Since(m.Stats.Used), time.Since(loaded.Since)))
	if !known || step == trialRest {
		return false
	}
	lease := b.runner.Pool.Borrow(m.Spec)
	if lease == nil {
		return false
	}
	defer lease.Release(nil)
	defer b.env.Activity.Hold()()
	if lease.Engine() != loaded.Engine { // it was reloaded meanwhile
		return false
	}
	switch step {
	case trialReload:
		why := "the self-benchmark found its expert cache no faster"
		if trial.wantsCache() {
			why = "the self-benchmark chose an expert cache for it"
		}
		b.reloading.Store(true)
		defer b.reloading.Store(false)
		if err := b.runner.Reload(ctx, model, lease, why); err != nil {
			b.env.Log.Debug("the self-benchmark could not reload a model", "model", m.Spec.Name, "error", err)
		}
		return true
	case trialFail:
		trial.Failed = true
	case trialMeasure:
		ctx, end := b.untilWanted(ctx)
		defer end()
		limit := math.Inf(1)
		if loaded.ExpertCache == runner.ExpertCacheOn {
			limit = trial.PlainMs
		}
		ms, err := decodeText(ctx, loaded.Engine, limit)
		switch {
		case errors.Is(err, engine.ErrGaveWay) || ctx.Err() != nil:
			return true
		case err != nil:
			b.env.Log.Warn("the expert cache could not be measured and stays off", "model", m.Spec.Name, "error", err)
			trial.Failed = true
		case loaded.ExpertCache == runner.ExpertCacheOff:
			trial.notePlain(ms)
		default:
			trial.CachedMs = ms
			b.env.Log.Info("expert cache measured", "model", m.Spec.Name, "tokens_per_second", 1000/ms,
				"without_cache", 1000/trial.PlainMs, "kept", trial.wantsCache())
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.figures[b.keyLocked(model)], b.unsaved = f, true
	return true
}

// decodeText is the time per token, in ms, of text that the model samples after trialPrompts. It ends early
// once that must exceed limit, because a request that interrupts the trial would get the slow cache.
func decodeText(ctx context.Context, e *engine.Engine, limit float64) (float64, error) {
	var took time.Duration
	steps := 0
	for i, text := range trialPrompts {
		tokens, err := e.Vocab().Tokenize(text, false)
		if err != nil {
			return 0, err
		}
		if e.Vocab().AddBOS() {
			tokens = append([]engine.Token{e.Vocab().BOS()}, tokens...)
		}
		r := engine.Request{Tokens: tokens, MaxTokens: trialTokens, NoReuse: true, Background: true,
			Label: kvcache.BenchLabel, Salt: kvcache.BenchLabel, Sampling: engine.Greedy()}
		r.Sampling.Temperature, r.Sampling.TopK, r.Sampling.IgnoreEOS = 1, 40, true
		seq, err := e.Submit(ctx, r)
		if err != nil {
			return 0, err
		}
		result, err := finishBench(ctx, seq)
		if err != nil {
			return 0, err
		}
		if i > 0 {
			took, steps = took+result.Decode, steps+result.Generated-1
		}
		if proc.Milliseconds(took) > limit*float64((len(trialPrompts)-1)*trialTokens) {
			break
		}
	}
	ms := proc.Milliseconds(took) / float64(steps)
	if !reports.Plausible(ms) {
		return 0, errors.New("no tokens were generated")
	}
	return ms, nil
}
