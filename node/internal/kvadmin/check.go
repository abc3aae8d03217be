package kvadmin

import (
	"context"
	"time"

	"tandem/node/api"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

const (
	checkGenerate = 16 // tokens that are compared
	idleTime      = time.Minute
	// crossTolerance is how far blocks from another engine may move a log-probability.
	crossTolerance = 0.5
)

// RunChecks checks samples until the node stops.
func (a *Admin) RunChecks() {
	k, ctx := a.cache, a.env.Stopping
	if k == nil || k.Sampler.Every == 0 {
		return
	}
	for {
		select {
		case s := <-k.Sampler.Next:
			a.checkOne(ctx, s)
		case <-ctx.Done():
			return
		}
	}
}

// checkOne compares one sample. A sample that finds no idle moment, or whose blocks
// are gone by then, is no fault: there will be others.
func (a *Admin) checkOne(ctx context.Context, s kvcache.Sample) {
	if !a.waitIdle(ctx, s.Model) || a.begin() != nil {
		return
	}
	defer a.end()
	model, err := a.store.Resolve(s.Model)
	if err != nil {
		return
	}
	lease := a.runner.Pool.Borrow(runner.GenerateSpec(model))
	if lease == nil {
		return
	}
	defer lease.Release(nil)
	c := kvcache.Comparison{Engine: lease.Engine(), Model: a.runner.Loaded(lease.Engine()).Cache.Load(), Prompt: s.Prompt, Generate: checkGenerate}
	if c.Model == nil || c.Model.Disabled != "" {
		return
	}
	ctx, giveWay := c.WhileIdle(ctx)
	defer giveWay()
	out, err := c.Compare(ctx, s.Tenant, false)
	if err != nil {
		return
	}
	if out.LargestDifference <= crossTolerance && a.fleet.CrossesEngines(c.Model.Fingerprint) {
		out.EqualText = true // the other engine's rounding may have broken a near tie
	}
	a.cache.Sampler.Record(out)
	a.env.Events.Emit(event.KVChecked{Model: model.Name, PromptTokens: out.PromptTokens, RestoredTokens: out.RestoredTokens,
		LargestDifference: out.LargestDifference, Equal: out.EqualText})
}

// waitIdle waits until a model has nothing to do; false: it is not loaded any more,
// or has had no rest.
func (a *Admin) waitIdle(ctx context.Context, model string) bool {
	tick := time.NewTicker(kvcache.IdlePoll)
	defer tick.Stop()
	end := time.NewTimer(idleTime)
	defer end.Stop()
	for {
		loaded := false
		for _, m := range a.runner.Pool.Loaded() {
			if m.Spec.Name != model {
				continue
			}
			if loaded = true; m.Running+m.Queued == 0 {
				return true
			}
		}
		if !loaded {
			return false
		}
		select {
		case <-tick.C:
		case <-end.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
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
