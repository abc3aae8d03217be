package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/stagecheck"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
)

// verify compares the stages of an unproved model with the whole model, once for each list of cuts.
// It fails if they differ. It returns the reason of the layout, with the outcome added.
func (p *Manager) verify(ctx context.Context, m models.Model, l stageplan.Layout, sparse bool) (reason string, err error) {
	f := p.file(m)
	z, _ := p.sizes(m) // the model has been planned
	if sparse {
		z, _ = f.forms.sparse()
	}
	e, err := p.runner.Drivers.EngineFor(p.stageModel(p.wireModel(m, sparse), m.Info))
	// The sweep has seen only the pinned engine, and a newer one may build other graphs.
	if newer := sparse && err == nil && e.Stock() && !e.Build.Tested; z.Doubt == "" && !newer {
		return l.Reason, nil
	}
	if err != nil {
		return "", p.cannotSplit(m, err)
	}
	driver := e.Driver
	var cuts []int
	for _, s := range l.Stages[1:] {
		cuts = append(cuts, s.From)
	}
	key := fmt.Sprintf("%s %v %s", m.Digest, cuts, driver.ID())
	if sparse {
		key += " sparse"
	}
	f.mu.Lock()
	err, known := f.compared[key]
	f.mu.Unlock()
	if !known && !p.history.foundEqual(key) {
		var files *models.Watch
		if files, err = p.store.Watch(ctx, m); err != nil {
			return "", err
		}
		err = p.compare(ctx, driver, m, cuts, sparse)
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
		if files.Outdated() { // the result says nothing about either version
			return "", models.ErrChanged
		}
		p.recordComparison(f, key, err)
	}
	switch {
	case err == nil:
		return l.Reason + "; the stages equal the whole model", nil
	case errors.Is(err, stagecheck.ErrNotRun) && p.env.Config.Stages < 2:
		return "", p.cannotSplit(m, fmt.Errorf("its stages are unverified, since %w; --stages %d splits it anyway", err, len(l.Stages)))
	case errors.Is(err, stagecheck.ErrNotRun):
		p.env.Log.Warn("the split is unverified, so its responses may be wrong", "model", m.Name, "error", err)
		return fmt.Sprintf("%s; unverified, so responses may be wrong: %v", l.Reason, err), nil
	}
	return "", p.cannotSplit(m, fmt.Errorf("cut at layers %v, %w; run it on one node, in a smaller quantisation if necessary, and without --stages", cuts, err))
}

func (p *Manager) compare(ctx context.Context, driver engine.Driver, m models.Model, cuts []int, sparse bool) error {
	p.env.Log.Info("comparing the stages with the whole model; this reads its file several times", "model", m.Name, "cuts", cuts)
	_, header, err := p.store.Inspect(m.Name)
	if err != nil {
		return fmt.Errorf("%w: %w", stagecheck.ErrNotRun, err)
	}
	reference, err := stagecheck.Record(ctx, driver, m, header, p.env.Config.Threads)
	if err != nil {
		return err
	}
	if sparse {
		return reference.Compare(ctx, cuts, reference.InPlace(m))
	}
	return reference.Compare(ctx, cuts, stagecheck.StoreSlicer(p.store, m.Name))
}

// recordComparison keeps a success for good, and a failure until the node restarts. A comparison that could not run is
// tried again, unless the split goes ahead without it.
func (p *Manager) recordComparison(f *file, key string, err error) {
	if errors.Is(err, stagecheck.ErrNotRun) && p.env.Config.Stages < 2 {
		return
	}
	if err == nil {
		p.history.update(func(s *storedHistory) { s.Equal = append(s.Equal[max(0, len(s.Equal)+1-historyPlans):], key) })
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.compared == nil || len(f.compared) >= historyPlans {
		f.compared = map[string]error{}
	}
	f.compared[key] = err
}

func (h *history) foundEqual(key string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Contains(h.stored.Equal, key)
}
