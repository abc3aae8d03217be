package library

import (
	"context"
	"fmt"
	"slices"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/models"
)

// fate says whether a local model was deleted or replaced in the cluster.
func (rs *Resolver) fate(m models.Model) catalog.Fate {
	if !rs.library.onNode() {
		return catalog.Fate{}
	}
	return rs.fleet.Catalog.FateOf(cardOf(m))
}

// cardOf is as much of a model as the catalog's records are about.
func cardOf(m models.Model) contract.Model {
	return contract.Model{Name: m.Name, Digest: m.Digest, Modified: m.Modified, Requested: m.Requested, Source: sourceOf(m)}
}

func sourceOf(m models.Model) string {
	if m.Replica {
		return catalog.SourceReplica
	}
	return string(m.Source)
}

// current is Store.Resolve without the models that are about to be deleted or replaced.
func (rs *Resolver) current(name string) (models.Model, error) {
	m, err := rs.store.Resolve(name)
	if err == nil && rs.fate(m).Obsolete {
		return models.Model{}, fmt.Errorf("%w: %s", models.ErrNotFound, m.Name)
	}
	return m, err
}

// publishNow tells the catalog of a change to the store, without waiting for the next report.
func (l *Library) publishNow(ctx context.Context) {
	if list, err := l.store.List(ctx); err == nil {
		l.Publish(list)
	}
}

// catchUp applies a deletion or an update that another node has made, or announces a restored model.
// The planner replaces its own copies.
func (l *Library) catchUp(ctx context.Context, name string) error {
	defer l.publishNow(ctx)
	m, err := l.store.Resolve(name)
	if err != nil {
		return nil // it is gone already
	}
	switch fate := l.Names.fate(m); {
	case fate.Deleted:
		order := models.Order{Name: name, Digest: m.Digest, Version: m.Modified, Reason: "the owner deleted it in the cluster"}
		if _, err := l.deleteHere(ctx, order); !notHere(err) {
			return err
		}
	case !fate.Restored.IsZero():
		l.env.Log.Info("a model is back after its deletion, from a backup or a later pull; keeping it", "model", name)
		defer l.changed()
		return l.store.SetVersion(m, fate.Restored)
	case fate.Replacement != nil && !m.Replica:
		t := catalog.Listing{Model: *fate.Replacement}.Target()
		sources := l.Copier.sources(t)
		if len(sources) == 0 {
			return errNoHolder
		}
		l.env.Log.Info("copying a model that was updated in the cluster", "model", name)
		return l.Copier.copyModel(ctx, t, sources)
	}
	return nil
}

// markApplied notes the deletions that leave nothing to do on this node, so that they are never applied again.
func (l *Library) markApplied(ctx context.Context) error {
	orders := l.fleet.Catalog.Unapplied()
	arriving := l.Assignments.copying()
	for _, transfer := range l.store.Getting() {
		arriving = append(arriving, transfer.Name)
	}
	orders = slices.DeleteFunc(orders, func(d catalog.Deletion) bool {
		return slices.ContainsFunc(arriving, func(name string) bool { return catalog.SameName(name, d.Name) })
	})
	list, err := l.store.List(ctx)
	if err != nil {
		return err
	}
	l.Publish(list)
	for _, d := range orders {
		l.Copier.removeSlices("", d.Digests...)
	}
	l.fleet.Catalog.MarkApplied(orders)
	return nil
}

// amendments are the changes that make assignments follow updates, and both them and pins follow
// reinstalled machines.
func (l *Library) amendments(s quorum.State) (changes []quorum.Change) {
	successors := slices.DeleteFunc(l.fleet.Catalog.Departures(), func(d catalog.Departure) bool { return d.Successor == "" })
	for _, a := range s.Assignments {
		next := a
		if newer, replaced := l.fleet.Catalog.Replacement(a.Model, a.Digest); replaced {
			next.Digest, next.Size, next.Origin = newer.Digest, newer.Size, newer.Origin
		}
		for _, d := range successors {
			if next.To(d.Node) && !next.To(d.Successor) {
				next.Nodes = append(slices.Clip(next.Nodes), d.Successor)
			}
		}
		if next.Digest != a.Digest || len(next.Nodes) != len(a.Nodes) {
			changes = append(changes, quorum.Change{Assign: &next})
		}
	}
	for _, pin := range s.ModelPins() {
		before := slices.Clone(pin.Nodes)
		for _, d := range successors {
			if i := slices.Index(pin.Nodes, d.Node.Short()); i >= 0 {
				pin.Nodes[i] = d.Successor.Short()
			}
		}
		if slices.Equal(pin.Nodes, before) {
			continue
		}
		slices.Sort(pin.Nodes)
		pin.Nodes = slices.Compact(pin.Nodes)
		if repin, err := s.PinModel(pin); err == nil { // else the pin stays, and is reported as not met
			changes = append(changes, repin...)
		}
	}
	return changes
}

// amend commits the amendments.
func (l *Library) amend(ctx context.Context) error {
	return l.commit(ctx, l.amendments(l.mesh.Quorum.State()))
}
