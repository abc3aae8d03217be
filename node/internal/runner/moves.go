package runner

import (
	"context"
	"fmt"
	"slices"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// FasterPlace is the code of warnings about a model that could run faster elsewhere.
const FasterPlace = "faster_place"

const (
	// Placements are looked at every watchTick, for watchTime after a request. An idle node has no timer.
	watchTick, watchTime = time.Second, reviewIntervalMax + 10*watchTick
	// cardPause is how long a node must have been idle before it measures a GPU again.
	cardPause = 10 * time.Second
	// crampedGain is the share of the wait from which missing GPU memory makes a model count as cramped.
	crampedGain = 0.5
	// evictionGain is the share of the wait that a model must save by evicting an unused one.
	evictionGain = 0.3
)

// served records a request that an engine of m has finished.
func (rn *Runner) served(m *Model, r engine.Result) {
	if m.traffic == nil {
		return
	}
	took := r.Queue + r.Prefill + r.Decode
	m.stretch.served(m.traffic.record(r, took, time.Now()), took)
	if m.placement == nil {
		return
	}
	m.placement.record(took)
	select {
	case rn.requestEnded <- struct{}{}:
	default:
	}
}

// Embedded records a job of an embedding engine, on which the caller has a lease.
func (rn *Runner) Embedded(e *engine.Engine, tokens int, took time.Duration) {
	rn.served(rn.Loaded(e), engine.Result{PromptTokens: tokens, Prefill: took})
}

// watchPlacements moves loaded models to faster places on this machine until the node stops.
func (rn *Runner) watchPlacements() {
	ctx := rn.env.Stopping
	var lastRequest time.Time
	var tick <-chan time.Time
	for {
		select {
		case <-rn.requestEnded:
			lastRequest = time.Now()
		case <-tick:
			tick = nil
			for _, l := range rn.Pool.Loaded() {
				rn.reconsider(ctx, l, time.Since(lastRequest))
			}
		case <-ctx.Done():
			return
		}
		if tick == nil && time.Since(lastRequest) < watchTime {
			tick = time.After(watchTick)
		}
	}
}

// reconsider takes the steps that are due for a loaded model, on a node that has been idle for so long.
func (rn *Runner) reconsider(ctx context.Context, l engine.LoadedModel, idle time.Duration) {
	m := rn.Serving(l.Spec)
	if m == nil || m.placement == nil || l.Draining {
		return
	}
	p := m.placement
	if idle >= cardPause && rn.Drivers.SeveralGPUs() != nil {
		rn.remeasureGPUs(ctx, l)
	}
	if p.reviewDue(time.Now()) {
		rn.review(l, m)
	}
	pays := func() bool { return p.pays(time.Now(), rn.Pool.Idle(l.Spec), m.Engine.Stats().Running) }
	expiring := !l.Expires.IsZero() && time.Until(l.Expires) < 2*p.reload
	if expiring || !pays() {
		return
	}
	// A game may have begun since the last review, and a request during this one.
	if faster := rn.review(l, m); faster != nil && pays() {
		if err := rn.move(ctx, l, m, faster); err != nil && ctx.Err() == nil {
			rn.env.Log.Warn("a model could not be moved; its next request loads it", "model", l.Spec.Name, "error", err)
		}
	}
}

// remeasureGPUs repeats the measurements that are due, unless the node gets work.
func (rn *Runner) remeasureGPUs(ctx context.Context, l engine.LoadedModel) {
	e := rn.Supervisor.ActiveEngine(rn.ModelOf(l))
	if !e.GPUsAreDue() {
		return
	}
	ctx, recall := context.WithCancel(ctx)
	defer recall()
	if lease := rn.Pool.BorrowIdle(l.Spec, recall); lease != nil {
		defer lease.Release(nil)
		e.RemeasureGPUs(ctx)
	}
}

// review looks for a faster layout of a loaded model, and counts what its requests have lost.
func (rn *Runner) review(l engine.LoadedModel, m *Model) *fasterLayout {
	faster := rn.findFaster(rn.ModelOf(l), l.Spec, m)
	m.placement.count(faster, time.Now())
	return faster
}

// findFaster plans a loaded model into the memory that it holds, that is free, or that unused models
// hold. nil: that gains nothing.
func (rn *Runner) findFaster(model models.Model, spec engine.Spec, m *Model) *fasterLayout {
	if model.Path == "" { // it was deleted or replaced
		return nil
	}
	// Reading free memory is slow, and needless if even GPUs without other programs would not help.
	unused := rn.unusedOnGPUs(spec)
	if rn.replan(model, spec, m, rn.Drivers.DevicesFor(model), unused) == nil {
		return nil
	}
	devices := rn.Drivers.QueryDevicesFor(model)
	var best *fasterLayout
	for count := range len(unused) + 1 {
		free := m.placement.withoutModel(afterEvicting(devices, unused[:count]), m.layouts())
		next := rn.replan(model, spec, m, free, unused[:count])
		if next != nil && (count == 0 || next.waitShare() <= (1-evictionGain)*best.waitShare()) {
			best = next
		}
	}
	return best
}

// replan compares a loaded model with a plan for devices from which it and some others are unloaded.
func (rn *Runner) replan(model models.Model, spec engine.Spec, m *Model, devices []engine.Device, evicts []unusedEngine) *fasterLayout {
	staying := slices.DeleteFunc(rn.otherResidents(spec), func(r engine.Resident) bool {
		ownReplica := r.Kind == engine.KindReplica && r.Name == spec.Name
		return ownReplica || slices.ContainsFunc(evicts, func(other unusedEngine) bool { return isEngineOf(r, other.spec) })
	})
	r := rn.Layouts.requestOn(model, spec, devices)
	if spec.Embeddings { // its context may have grown
		r.Shape.Context = m.layout.Shape.Context
		r.Shape.MicroBatch = m.layout.Shape.MicroBatch
	}
	// The pool evicts by its own count, so memory that it counts for others is not free.
	r = without(r, engine.Memory{Device: max(0, unusedCharge(r.Devices, staying))})
	faster := m.placement.compare(r, m.layouts()[1:])
	if faster != nil {
		faster.evicts = evicts
	}
	return faster
}

// layouts are those of a model and then of its GPU replicas.
func (m *Model) layouts() []engine.Layout {
	all := []engine.Layout{m.layout}
	for _, replica := range m.replicas.list() {
		all = append(all, replica.layout)
	}
	return all
}

// unusedEngine is a model that a move may evict.
type unusedEngine struct {
	spec   engine.Spec
	layout engine.Layout
	reload time.Duration
}

// afterEvicting returns the devices with the memory that some engines hold, buffers included, as free.
func afterEvicting(devices []engine.Device, evicts []unusedEngine) []engine.Device {
	devices = slices.Clone(devices)
	for i, d := range devices {
		for _, other := range evicts {
			if held, _ := other.layout.Held(d.Name); held > 0 {
				devices[i].FreeBytes = min(d.TotalBytes, devices[i].FreeBytes+held+other.layout.Memory.Compute)
			}
		}
	}
	return devices
}

// isUnused reports whether a resident gives way to a model that moves.
func isUnused(r engine.Resident) bool {
	return r.Kind == engine.KindEngine && !r.Busy && !r.Loading && r.Hold < engine.HoldKeepAlive && r.Demand < capacity.UnusedDemand
}

// unusedOnGPUs lists the unused models that hold GPU memory, in the pool's order of eviction.
func (rn *Runner) unusedOnGPUs(except engine.Spec) (all []unusedEngine) {
	loaded := rn.Pool.Loaded()
	for _, r := range rn.otherResidents(except) {
		i := slices.IndexFunc(loaded, func(l engine.LoadedModel) bool { return isEngineOf(r, l.Latest) })
		if i < 0 || !isUnused(r) || r.Memory.Device == 0 {
			continue
		}
		if m := rn.Serving(loaded[i].Spec); m != nil {
			all = append(all, unusedEngine{spec: loaded[i].Latest, layout: m.layout, reload: r.LoadTime})
		}
	}
	return all
}

// move reloads a model once its running requests have ended. New ones wait for the load, but only so long
// for those requests: then they are admitted, and the move is put off.
func (rn *Runner) move(ctx context.Context, l engine.LoadedModel, m *Model, to *fasterLayout) error {
	lease := rn.Pool.Borrow(l.Spec)
	if lease == nil { // the node is paused, or another load comes first
		return nil
	}
	defer lease.Release(nil)
	model := rn.ModelOf(l)
	if lease.Engine() != m.Engine || model.Path == "" {
		return nil
	}
	defer rn.env.Activity.Hold()()
	why := "another division of the GPUs is faster for its requests"
	if !m.placement.request.Dedicated(m.placement.layout) {
		why = "more of it fits on the GPU now"
	}
	_, lost := m.placement.found()
	rn.env.Log.Info("moving a model to a faster place", "model", l.Spec.Name, "to", to.layout.Offload.Reason, "lost_seconds", lost.Seconds())

	// The pool would not evict for memory that another program holds.
	for _, other := range to.evicts {
		if err := rn.Pool.Evict(ctx, other.spec, "it is not in use, and "+l.Spec.Name+" is faster with its GPU memory"); err != nil {
			return err
		}
	}

	// Whoever starts the load, it covers the recent requests and evicts nothing more.
	spec := GenerateSpec(model)
	if l.Spec.Embeddings {
		spec = EmbedSpec(model)
	}
	defer rn.Layouts.demand(spec, to.need)()
	moving := &rn.Layouts.history(model, spec).moving
	moving.Store(new(charged(to.least, spec)))
	defer moving.Store(nil)
	lease.Retire(why)
	stop := rn.readmitAfter(l.Spec, why, m.placement.drainLimit())
	reloaded, err := rn.Pool.Preload(ctx, spec, why)
	stop()
	if err == nil && reloaded.Engine() == m.Engine {
		rn.env.Log.Info("a move was put off, because a long response is running", "model", l.Spec.Name)
		m.placement.putOff()
		reloaded.Release(nil)
		return nil
	}
	m.placement.moved(time.Now())
	if err != nil {
		return err
	}
	// A move does not extend the keep-alive.
	var keep *time.Duration
	if !l.Expires.IsZero() {
		keep = new(max(time.Until(l.Expires), m.placement.reload).Round(time.Second))
	}
	reloaded.Release(keep)
	return nil
}

// readmitAfter ends the retirement of an engine once a request may have waited so long for it to drain.
func (rn *Runner) readmitAfter(spec engine.Spec, why string, limit time.Duration) (stop func()) {
	ctx, stop := context.WithCancel(rn.env.Stopping)
	rn.env.Go(func() {
		tick := time.NewTicker(limit)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if rn.Pool.Waiting() > 1 { // the move's own load waits too
					rn.Pool.Readmit(spec, why)
					return
				}
			}
		}
	})
	return stop
}

// cramped reports whether a model would be much faster with the plan for r than with l.
func cramped(r engine.LayoutRequest, l engine.Layout) bool {
	if r.Dedicated(l) {
		return false
	}
	roomy, err := engine.PlanLayout(r)
	return err == nil && layout.OffloadGain(r, l, roomy) >= crampedGain
}

// Cramped reports whether a model is loaded, and much slower than it would be with the GPUs to itself.
func (rn *Runner) Cramped(m models.Model) bool {
	loaded := rn.Serving(GenerateSpec(m))
	return loaded != nil && loaded.cramped
}

// MoveHere loads a model whose requests another node serves more slowly, or reloads it if it is
// Cramped. It evicts only GPU replicas and models that are not in use. need is as for Acquire.
func (rn *Runner) MoveHere(ctx context.Context, model models.Model, need int, why string) error {
	if err := rn.CheckGPU(model); err != nil {
		return err
	}
	spec := rn.loadedAs(GenerateSpec(model))
	for _, l := range rn.Pool.Loaded() {
		if m := rn.Serving(spec); l.Spec == spec && m != nil && m.placement != nil {
			if faster := rn.review(l, m); faster != nil {
				return rn.move(ctx, l, m, faster)
			}
			rn.recordGPUCheck(model, true)
			return ErrGPUTaken
		}
	}
	inUse := func(r engine.Resident) bool { return !isUnused(r) && r.Kind != engine.KindReplica }
	offer := rn.Layouts.LocalOffer(model)
	if victims, fits := rn.Pool.Victims(offer.Memory, rn.Pool.Capacity()); !rn.IsLoaded(model.Name) && (!fits || slices.ContainsFunc(victims, inUse)) {
		rn.recordGPUCheck(model, true)
		return engine.ErrNoFreeMemory
	}
	if offer.Fast.Context > 0 {
		need = min(need, offer.Fast.Context)
	}
	return rn.Preload(ctx, model, need, why)
}

// fasterPlaceWarning is nil unless the last review of a model has found a faster layout.
func (m *Model) fasterPlaceWarning(name string) []Warning {
	if m.placement == nil {
		return nil
	}
	faster, lost := m.placement.found()
	if faster == nil {
		return nil
	}
	return []Warning{{FasterPlace,
		fmt.Sprintf("a faster place is free for %s: %s", name, faster.layout.Offload.Reason),
		fmt.Sprintf("it moves there once its requests have lost more time than the reload costs them (so far %.1f s); after `tandem stop %s`, its next request loads it there", lost.Seconds(), name)}}
}
