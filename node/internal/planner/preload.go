package planner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/activity"
	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/usage"
	"tandem/scheduler"
)

const (
	// stoppedFor is how long a model is not preloaded after the owner has unloaded it. That outlasts
	// the window of one usual time.
	stoppedFor = 2 * time.Hour
	// warmTime bounds the reading of prefixes from disk.
	warmTime = 2 * time.Minute

	preloadReason = "its usual time is near"
)

// errNotWoken keeps a node from being woken twice for one usual time.
var errNotWoken = errors.New("the node was not woken ahead of the model's usual time")

// preloadOrders adds this node's part of the plan's preloads. The node that plans does the waking.
func (pl *Placer) preloadOrders(preloads []scheduler.Preload, plans bool, orders map[order]string) {
	for _, p := range preloads {
		switch {
		case p.State == scheduler.PreloadWaking && plans:
			orders[order{actWake, p.Model, p.Digest}] = ""
		case p.State == scheduler.PreloadLoading && p.Node == member.ID(pl.planner.env.ID):
			orders[order{actPreload, p.Model, p.Digest}] = ""
		}
	}
}

// plannedPreload is zero if the plan has none for a model.
func (pl *Placer) plannedPreload(digest string) scheduler.Preload {
	all := pl.Plan().Preloads
	if i := slices.IndexFunc(all, func(p scheduler.Preload) bool { return p.Digest == digest }); i >= 0 {
		return all[i]
	}
	return scheduler.Preload{}
}

// Awaited names a model for whose usual time this node must stay awake; "" if there is none.
func (pl *Placer) Awaited() string {
	plan := pl.Plan()
	for _, p := range plan.Preloads {
		pending := p.State != scheduler.PreloadEnded && time.Now().Before(p.Until) // the plan may be stale
		if plan.Mode == plannerAuto && p.Node == member.ID(pl.planner.env.ID) && p.KeepAwake && pending {
			return p.Model
		}
	}
	return ""
}

func (pl *Placer) wakeAhead(ctx context.Context, o order) error {
	p, node := pl.planner, pl.plannedPreload(o.digest).Node
	p.env.Log.Info("waking a node ahead of a model's usual time", "node", p.fleet.Name(node), "model", o.name)
	if err := p.fleet.Sleepers.Wake(ctx, node); err != nil {
		return fmt.Errorf("%w: %w", errNotWoken, err)
	}
	return nil
}

// preload loads a model and its prefixes, and leaves a goroutine to record the outcome.
func (pl *Placer) preload(ctx context.Context, m reports.Target) error {
	p, planned, began := pl.planner, pl.plannedPreload(m.Digest), time.Now()
	keep := time.Until(planned.Until).Round(time.Minute)
	if keep <= 0 {
		return nil
	}
	ahead, err := p.runner.LoadAhead(ctx, m.Model, runner.ContextNeed(planned.Tokens, 0, 0), preloadReason, keep)
	if ahead == nil {
		return err
	}
	pl.warm(ctx, runner.GenerateSpec(m.Model))
	var saved time.Duration
	if !ahead.Used() {
		saved = time.Since(began)
	}
	if planned.Woken {
		saved += time.Duration(planned.WakeMs) * time.Millisecond
	}
	record := p.usage.ExpectPreload()
	p.env.Go(func() { record(pl.awaitOutcome(ahead, planned, began, saved)) })
	return nil
}

// warm reads a model's most used prefixes from disk into the free part of the RAM tier.
func (pl *Placer) warm(ctx context.Context, spec engine.Spec) {
	p := pl.planner
	ctx, cancel := context.WithTimeout(ctx, warmTime)
	defer cancel()
	tokens, err := p.runner.PrefixCache(spec).Warm(ctx)
	if err != nil {
		p.env.Log.Warn("not all prefixes of a preloaded model were restored", "model", spec.Name, "error", err)
	}
	p.env.Log.Info("model preloaded", "model", spec.Name, "restored_tokens", tokens)
}

// awaitOutcome waits until a preloaded model is used or unloaded.
func (pl *Placer) awaitOutcome(ahead *engine.Ahead, planned scheduler.Preload, began time.Time, saved time.Duration) usage.Preloads {
	p, sleepAfter := pl.planner, pl.planner.env.Config.SleepAfter
	poll := time.NewTicker(activity.RestPeriod)
	defer poll.Stop()
	var awake time.Duration
	wokenInVain := false // the node has had no work since it was woken
	for loaded := true; loaded && !ahead.Used(); {
		idle := p.env.Running.Idle()
		wokenInVain = planned.Woken && idle >= time.Since(began)
		keptAwake := sleepAfter > 0 && idle >= sleepAfter && pl.Awaited() == planned.Model
		if wokenInVain || keptAwake {
			awake += activity.RestPeriod
		}
		select {
		case <-poll.C:
		case <-ahead.Gone():
			loaded = false
		case <-p.env.Stopping.Done():
			loaded = false
		}
	}
	outcome := usage.Preloads{Count: 1, IdleSeconds: time.Since(began).Seconds(), AwakeSeconds: awake.Seconds()}
	switch {
	case ahead.Used():
		outcome.Used, outcome.SavedSeconds = 1, saved.Seconds()
	case wokenInVain:
		outcome.AwakeSeconds = max(awake, sleepAfter).Seconds() // it stays awake for that long
	}
	return outcome
}
