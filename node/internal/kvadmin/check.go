package kvadmin

import (
	"context"
	"errors"
	"time"

	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

const (
	// checkQuiet is how long a model must have had no request. It is below the self-benchmark's
	// wait, so that the check comes first. Repeated interruptions double it, up to checkQuietMax.
	checkQuiet    = 1500 * time.Millisecond
	checkQuietMax = time.Minute
	checkPoll     = 250 * time.Millisecond

	// helpedQuiet is the wait for the first attempt after a shared prefill. An agent builds its whole
	// session on that KV, and may not pause for checkQuiet until it is done.
	helpedQuiet = 100 * time.Millisecond

	// checkAttempts in a row may be interrupted without a comparison before the wait doubles.
	checkAttempts = 4

	// crossTolerance is how far blocks from another engine may move a log-probability.
	crossTolerance = 0.5
)

// RunChecks checks samples until the node stops.
func (a *Admin) RunChecks() {
	if a.cache == nil {
		return
	}
	for ctx := a.env.Stopping; ; {
		select {
		case s := <-a.cache.Sampler.Next:
			a.checkWhenIdle(ctx, s)
		case <-ctx.Done():
			return
		}
	}
}

// checkWhenIdle tries a sample until it is done or its model is unloaded. It is no request: it
// loads nothing, and delays neither an unload nor sleep.
func (a *Admin) checkWhenIdle(ctx context.Context, s kvcache.Sample) {
	due := &a.cache.Sampler.Due
	defer due.Store(false)
	var c *kvcache.SpotCheck
	fruitless, early := 0, s.Helped
	for quiet := checkQuiet; ctx.Err() == nil; {
		l, loaded := a.modelOf(s.Source)
		if !loaded {
			return
		}
		if c == nil {
			c = a.cache.NewSpotCheck(l.Spec.Name, s)
		}
		pause := checkPoll
		wait := quiet
		if early && l.Stats.Slots > 1 { // with one slot, it would displace the conversation between two turns
			wait = helpedQuiet
		}
		due.Store(time.Since(l.Stats.Used) >= wait)
		if due.Load() && a.runner.Pool.Idle(l.Spec) {
			early = false
			before := c.Comparisons
			if a.checkOne(ctx, l.Spec, c) {
				return
			}
			due.Store(false)
			pause = quiet
			fruitless++
			if c.Comparisons > before {
				fruitless = 0
			} else if fruitless > checkAttempts || s.Exact {
				quiet = min(2*quiet, checkQuietMax)
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

func (a *Admin) modelOf(source kvcache.Source) (engine.LoadedModel, bool) {
	for _, l := range a.runner.Pool.Loaded() {
		if uses(a.runner.Serving(l.Spec), source) {
			return l, true
		}
	}
	return engine.LoadedModel{}, false
}

func uses(m *runner.Model, source kvcache.Source) bool {
	return m != nil && (source == m.Pipeline || source == m.Cache.Load())
}

// checkOne continues a check. It returns false if other work has interrupted it.
func (a *Admin) checkOne(ctx context.Context, spec engine.Spec, c *kvcache.SpotCheck) (done bool) {
	ctx, recall := context.WithCancel(ctx)
	defer recall()
	lease := a.runner.Pool.BorrowIdle(spec, recall)
	if lease == nil {
		return false
	}
	defer lease.Release(nil)
	m := a.runner.Loaded(lease.Engine())
	if !uses(m, c.Source) {
		return true
	}
	if m.Pipeline != nil { // an open background request has each stage report other work
		idle := engine.Request{Tokens: c.Prompt[:1], Background: true}
		m.Pipeline.AttachBackground(&idle, recall)
		defer idle.Blocks.Close()
	}
	out, err := c.Run(ctx, m.Engine)
	if err != nil {
		a.env.Log.Debug("a spot check of the prefix cache has no result", "model", spec.Name, "error", err)
		c.PutBack(ctx)
		return ctx.Err() == nil && !errors.Is(err, engine.ErrGaveWay)
	}
	wrong := c.Fails(out)
	passed := !wrong
	if passed {
		c.PutBack(ctx)
	} else {
		a.drop(spec.Name, m, c)
	}
	if passed && c.Exact && !out.EqualText { // another engine's rounding may have broken a near tie
		passed = out.LargestDifference <= crossTolerance && a.fleet.CrossesEngines(m.Cache.Load().Fingerprint)
	}
	a.cache.Sampler.Record(out, passed, wrong)
	a.env.Events.Emit(event.KVChecked{Model: spec.Name, PromptTokens: out.PromptTokens, RestoredTokens: out.RestoredTokens,
		LargestDifference: out.LargestDifference, Divergence: out.Divergence, Equal: passed})
	return true
}

const compareGenerate = 32 // tokens that are compared, likewise

// Compare implements api.KV. The prompt is made up, has a tenant of its own, and its
// blocks are evicted afterwards: no prompt of anybody else is used or shown.
func (a *Admin) Compare(ctx context.Context, r api.CompareKV) (any, error) {
	if _, err := a.blockStore(); err != nil {
		return nil, err
	}
	if err := a.begin(); err != nil {
		return nil, err
	}
	defer a.end()
	out, err := a.compare(ctx, r)
	return out, rpc.Refusal(r.Model, err)
}

func (a *Admin) compare(ctx context.Context, r api.CompareKV) (kvcache.KVComparison, error) {
	model, err := a.store.Resolve(a.runner.Readiness.OrDefault(r.Model))
	if err != nil {
		return kvcache.KVComparison{}, err
	}
	lease, err := a.runner.Pool.Acquire(ctx, runner.GenerateSpec(model))
	if err != nil {
		return kvcache.KVComparison{}, err
	}
	defer lease.Release(nil)
	c := kvcache.Comparison{Engine: lease.Engine(), Generate: r.Generate}
	if c.Generate == 0 {
		c.Generate = compareGenerate
	}
	if c.Model, err = runner.AwaitPrefixCache(ctx, model.Name, a.runner.Loaded(c.Engine)); err != nil {
		return kvcache.KVComparison{}, err
	}
	if err := c.MakePrompt(r.Tokens); err != nil {
		return kvcache.KVComparison{}, err
	}
	out, err := c.Run(ctx)
	out.Model, out.BlockTokens = model.Name, c.Model.BlockTokens
	return out, err
}
