package library

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// DefaultRef is pulled when there is neither --model nor a model on the machine.
const DefaultRef = "hf.co/HuggingFaceTB/SmolLM2-135M-Instruct"

// joinPatience is how long a node that joins others waits to hear what they serve.
const joinPatience = 10 * time.Second

// digestPatience is enough for 60 GB of a hard disk, three quarters of the time idle.
const digestPatience = 30 * time.Minute

// PrepareDefault makes the models of --model available, or chooses one, and loads
// the first, so that the first request finds it warm.
func (l *Library) PrepareDefault(ctx context.Context) {
	if l.env.Config.OnlyUpstreams() {
		l.provided.Store(true)
		l.reportChanged()
		return
	}
	for i := len(l.env.Config.Models) - 1; i > 0; i-- {
		_, _ = l.provideFlagged(ctx, l.env.Config.Models[i]) // it logs a failure
	}
	l.serveDefault(ctx)
}

// serveDefault chooses the default model and loads it.
func (l *Library) serveDefault(ctx context.Context) {
	name, err := l.chooseDefault(ctx)
	l.provided.Store(true)
	if err == nil {
		err = l.provideDraft(ctx)
	}
	if err == nil {
		l.runner.SetDefault(name)
		l.runner.SetReady(fmt.Errorf("model %s is loading", name))
	}
	l.reportChanged()
	if err == nil {
		err = l.warm(ctx, name)
	}
	if ctx.Err() == nil {
		l.runner.SetReady(err)
	}
}

// chooseDefault is the choice of the default model: --model, else one that is on
// the machine, else what the cluster serves that this node joins, else a small one that
// is pulled, else the one in the program.
func (l *Library) chooseDefault(ctx context.Context) (string, error) {
	if len(l.env.Config.Models) > 0 {
		return l.provideFlagged(ctx, l.env.Config.Models[0])
	}
	if m, ok := l.store.Default(ctx, l.runner.Fits); ok {
		l.env.Log.Info("no --model: serving one that is on this machine", "model", m.Name)
		return m.Name, nil
	}
	ref := l.servedByOthers(ctx)
	if name := l.splitByOthers(ctx); name != "" {
		l.env.Log.Info("no --model: the cluster splits its default model, so this node fetches only the layers that it runs", "model", name)
		return name, nil
	}
	if ref != "" {
		name, err := l.Provide(ctx, ref)
		if err == nil {
			l.env.Log.Info("no --model: serving what the other nodes serve; --model "+builtin.Name+" avoids the copy", "model", name)
			return name, nil
		}
		l.env.Log.Warn("the model that the other nodes serve could not be copied", "model", ref, "error", err)
	}
	name, err := l.Provide(ctx, DefaultRef)
	if err == nil {
		return name, nil
	}
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	l.env.Log.Warn("no model on this machine and none could be pulled: serving the small built-in model; `tandem pull` gets others", "tried", DefaultRef, "error", err)
	return builtin.Name, nil
}

// servedByOthers is the default model of the nodes that this one joins that fits into
// memory here; "" if there is none.
func (l *Library) servedByOthers(ctx context.Context) string {
	if len(l.env.Config.Join) == 0 {
		return ""
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	end := time.NewTimer(joinPatience)
	defer end.Stop()
	for {
		if m, heard := l.fleet.DefaultModel(l.runner.Pool.Capacity()); heard {
			return m.Name
		}
		select {
		case <-tick.C:
		case <-end.C:
			return ""
		case <-ctx.Done():
			return ""
		}
	}
}

// Provide makes a reference available: a path or a name that is here as it is,
// anything else by copying it from peers or pulling it. Meanwhile the node is not ready.
func (l *Library) Provide(ctx context.Context, ref string) (string, error) {
	return l.provide(ctx, ref, func() { l.runner.SetReady(&rpc.PullingError{Ref: ref}) })
}

// provide calls fetching if the model is not on this machine.
func (l *Library) provide(ctx context.Context, ref string, fetching func()) (string, error) {
	if IsPath(ref) {
		m, err := l.store.FromPath(ctx, ref, l.runner.Fits)
		return m.Name, err
	}
	if m, err := l.store.Pulled(ref); err == nil || !errors.Is(err, models.ErrNotFound) {
		return m.Name, err
	}
	if m, err := l.store.Resolve(ref); err == nil { // a short name of what is here
		return m.Name, nil
	}
	fetching()
	ref = l.awaitPeers(ctx, ref)
	if err := l.awaitDigest(ctx, ref); err != nil {
		return "", err
	}
	shown := time.Time{}
	m, err := l.pull(ctx, ref, func(p models.Progress) {
		if time.Since(shown) > 5*time.Second {
			shown = time.Now()
			l.env.Log.Info("pulling", "ref", ref, "status", p.Status, "bytes", p.Completed, "of", p.Total)
		}
	})
	return m.Name, err
}

// awaitPeers lets the nodes that this one joins list their models, so that a registry is asked
// only for what none of them has. It returns their name for ref, which may be a short one.
func (l *Library) awaitPeers(ctx context.Context, ref string) string {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		heard := l.fleet.HeardPeers() || time.Since(l.mesh.Opened) > joinPatience
		if m, ok, _ := l.fleet.Catalog.Resolve(ref); ok { // an ambiguous short name is one of a registry
			return m.Name
		}
		if heard {
			return ref
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ref
		}
	}
}

// awaitDigest waits while another node that has a model reads its file to know its
// digest: at a start nobody is there to try again.
func (l *Library) awaitDigest(ctx context.Context, ref string) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	end := time.NewTimer(digestPatience)
	defer end.Stop()
	for {
		if m, ok := l.fleet.Catalog.Find(ref); !ok || m.Digest != "" {
			return nil
		}
		select {
		case <-tick.C:
		case <-end.C:
			return nil // the pull says what is missing
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// warm loads a model and lets it go again; it stays resident.
func (l *Library) warm(ctx context.Context, name string) error {
	m, err := l.store.Resolve(name)
	if err != nil {
		if _, elsewhere := l.fleet.Catalog.Find(name); elsewhere && errors.Is(err, models.ErrNotFound) {
			return nil // its head loads it
		}
		return err
	}
	if err := l.runner.Preload(ctx, m, 0, "the default model"); !rpc.IsPaused(err) {
		return err
	}
	return nil // the first request after the pause loads it
}
