package library

import (
	"context"
	"errors"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/jobs"
)

// A --model that could not be had is tried again: a file at every retryTick; a name as soon as it
// appears here or on a peer, and otherwise after pauses that double.
const (
	retryTick          = time.Second
	retryMin, retryMax = 5 * time.Second, 10 * time.Minute
)

// provideFlagged is Provide for a flag, whose failure KeepProviding repeats.
func (pv *Provider) provideFlagged(ctx context.Context, ref string) (string, error) {
	name, err := pv.Provide(ctx, ref)
	pv.pending.Delete(ref)
	if _, noEngine := errors.AsType[*contract.UnsupportedError](err); err != nil && !noEngine && ctx.Err() == nil {
		pv.env.Log.Error("a model is unavailable; trying again later", "ref", ref, "error", err)
		pv.pending.Store(ref, false)
	}
	return name, err
}

// listed reports whether a name can be had without a registry.
func (pv *Provider) listed(ref string) bool {
	_, err := pv.store.Resolve(ref)
	_, onPeer, _ := pv.fleet.Catalog.Resolve(ref)
	return err == nil || onPeer
}

// flagJob is a --model or --draft-model to get. It becomes another job, which starts at once, when
// its model turns up.
type flagJob struct {
	ref    string
	listed bool
}

// KeepProviding follows PrepareDefault, on its goroutine, until all models of the flags are
// available and the default one has an engine.
func (pv *Provider) KeepProviding(ctx context.Context) {
	pv.awaitDisk(ctx)
	c := &pv.env.Config
	warn := func(job flagJob, err error) {
		pv.env.Log.Warn("a model is still unavailable", "ref", job.ref, "error", err)
	}
	names := jobs.New(pv.env, jobs.Pauses{Done: retryMin, Min: retryMin, Max: retryMax}, warn)
	files := jobs.New(pv.env, jobs.Pauses{Done: retryMin}, warn)
	tick := time.NewTicker(retryTick)
	defer tick.Stop()
	for pv.awaitEngine(ctx); pv.hasPending(); pv.awaitEngine(ctx) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		wanted := map[bool]map[flagJob]jobs.Job{false: {}, true: {}} // by IsPath
		for key, got := range pv.pending.Range {
			ref := key.(string)
			isDefault := len(c.Models) > 0 && ref == c.Models[0]
			if !got.(bool) {
				job := flagJob{ref, !IsPath(ref) && pv.listed(ref)}
				wanted[IsPath(ref)][job] = jobs.Job{Run: func(ctx context.Context) error { return pv.retry(ctx, ref, isDefault) }}
				continue
			}
			pv.pending.Delete(ref)
			if isDefault || ref == c.DraftModel {
				pv.serveDefault(ctx)
			}
		}
		names.Want(wanted[false])
		files.Want(wanted[true])
	}
}

func (pv *Provider) hasPending() bool {
	for range pv.pending.Range {
		return true
	}
	return false
}

// retry makes one attempt. Only the default model concerns the node's readiness.
func (pv *Provider) retry(ctx context.Context, ref string, isDefault bool) (err error) {
	if !isDefault {
		_, err = pv.provide(ctx, ref, func() {})
	} else if _, err = pv.Provide(ctx, ref); err != nil {
		pv.runner.Readiness.SetReady(err)
	}
	if err == nil && pv.pending.CompareAndSwap(ref, false, true) {
		pv.env.Log.Info("a model has become available", "ref", ref)
		pv.reportChanged()
	}
	return err
}
