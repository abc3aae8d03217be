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
func (p *Manager) verify(ctx context.Context, m models.Model, l stageplan.Layout) (reason string, err error) {
	f := p.file(m)
	if z, _ := f.sizes(); z.Doubt == "" { // the model has been planned
		return l.Reason, nil
	}
	driver, err := p.runner.Drivers.DriverFor(stageModel(p.wireModel(m), m.Info))
	if err != nil {
		return "", p.cannotSplit(m, err)
	}
	var cuts []int
	for _, s := range l.Stages[1:] {
		cuts = append(cuts, s.From)
	}
	key := fmt.Sprintf("%s %v %s", m.Digest, cuts, driver.ID())
	f.mu.Lock()
	err, known := f.compared[key]
	f.mu.Unlock()
	if !known && !p.history.foundEqual(key) {
		err = p.compare(ctx, driver, m, cuts)
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
		p.recordComparison(f, key, err)
	}
	switch {
	case err == nil:
		return l.Reason + "; the stages equal the whole model", nil
	case errors.Is(err, stagecheck.ErrNotRun):
		p.env.Log.Warn("the split is unverified, so its responses may be wrong", "model", m.Name, "error", err)
		return fmt.Sprintf("%s; unverified, so responses may be wrong: %v", l.Reason, err), nil
	}
	return "", p.cannotSplit(m, fmt.Errorf("cut at layers %v, %w; run it on one node, without --stages", cuts, err))
}

func (p *Manager) compare(ctx context.Context, driver engine.Driver, m models.Model, cuts []int) error {
	p.env.Log.Info("comparing the stages with the whole model; this reads its file several times", "model", m.Name, "cuts", cuts)
	_, header, err := p.store.Inspect(m.Name)
	if err != nil {
		return fmt.Errorf("%w: %w", stagecheck.ErrNotRun, err)
	}
	reference, err := stagecheck.Record(ctx, driver, m, header, p.env.Config.Threads)
	if err != nil {
		return err
	}
	return reference.Compare(ctx, cuts, stagecheck.StoreSlicer(p.store, m.Name))
}

// recordComparison keeps a success for good, and any other outcome until the node restarts.
func (p *Manager) recordComparison(f *file, key string, err error) {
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
