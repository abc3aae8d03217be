package library

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/engines"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// awaitEngine repeats a PrepareDefault that failed for want of an engine, once one is installed.
func (pv *Provider) awaitEngine(ctx context.Context) {
	installed := func() [2]*engines.Engine {
		stock, _ := pv.env.Engines().Stock()
		newer, _ := pv.env.Engines().Newer()
		return [2]*engines.Engine{stock, newer}
	}
	tried := installed()
	for errors.As(pv.runner.Readiness.Ready(), new(*contract.UnsupportedError)) {
		pv.env.Log.Error("the default model waits for an engine", "error", pv.runner.Readiness.Ready())
		for failed := tried; tried == failed; tried = installed() {
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
				return
			}
		}
		pv.PrepareDefault(ctx)
	}
}

// localTarget leaves a local model to the peers that serve it if this node has no engine for it.
func (rs *Resolver) localTarget(m models.Model) reports.Target {
	t := reports.Target{Model: m}
	t.Local = !rs.library.onNode() || rs.runner.Drivers.Supports(m) || len(rs.fleet.Sleepers.Holding(t))+len(rs.fleet.Holders(t)) == 0
	return t
}

// copyWeights copies a model from peers, unless its header shows that this node cannot run it, or it
// is deleted or unassigned meanwhile.
func (cp *Copier) copyWeights(ctx context.Context, m reports.Target, d *models.Definition, sources []models.PeerSource, progress func(models.Progress)) (models.Model, error) {
	want := peerModel(m, d)
	want.Modified = cp.fleet.Catalog.VersionOfCopy(m.Name, m.Digest, m.Modified)
	card := cardOf(models.Model{Name: m.Name, Digest: m.Digest, Modified: want.Modified, Source: models.Own, Replica: m.Replica})
	ctx, done := cp.library.Assignments.untilTakenBack(ctx, card)
	defer done()
	if cp.fleet.Catalog.Deleted(card) { // after the line above, so that no deletion counts as applied while this copy runs
		return models.Model{}, errTakenBack
	}
	if old, err := cp.store.Resolve(m.Name); err == nil {
		fate := cp.library.Names.fate(old)
		want.Update = fate.Deleted || fate.Replacement != nil
	}
	if stock, others := cp.fleet.ByCapability(m, runner.CapStock); len(stock) > 0 || len(others) == 0 {
		if path, err := cp.store.CopyHead(ctx, want, sources); err == nil { // the copy reports what is wrong with peers
			header, err := gguf.Open(path)
			if err == nil {
				err = engines.Accept(cp.env.Config, header)
			}
			if err != nil {
				return models.Model{}, err
			}
		}
	}
	d, err := cp.withCompanions(ctx, m, d)
	if err != nil {
		return models.Model{}, err
	}
	want.Definition = d
	return cp.store.CopyFromPeers(ctx, want, sources, progress)
}

// withCompanions completes a definition with the projector and the MTP head of peers that list them.
func (cp *Copier) withCompanions(ctx context.Context, m reports.Target, d *models.Definition) (_ *models.Definition, err error) {
	for _, c := range cp.fleet.Catalog.ServingName(m.Name) {
		projector := slices.Contains(c.Capabilities, contract.VisionCapability) && (d == nil || d.Projector.Digest == "")
		head := c.MTPFile && (d == nil || d.MTP.Digest == "")
		if c.Digest != m.Digest || !projector && !head {
			continue
		}
		var theirs *models.Definition
		if theirs, err = cp.definitionFrom(ctx, c.Holder.ID, m); err == nil && theirs != nil {
			d = new(cmp.Or(d, theirs).WithCompanionsOf(*theirs))
		}
	}
	return d, err
}
