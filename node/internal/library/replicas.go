package library

import (
	"context"
	"errors"
	"slices"

	"tandem/internal/presence"
	"tandem/node/internal/catalog"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// Replicate copies a model from peers for the planner. The copy is a replica until the owner
// pulls, assigns or creates its name here.
func (cp *Copier) Replicate(ctx context.Context, name, digest string) error {
	if _, here := cp.runner.ByDigest(digest); here {
		return nil
	}
	return cp.replicateName(ctx, name, digest)
}

// replicateName is Replicate even if the file is here under another name.
func (cp *Copier) replicateName(ctx context.Context, name, digest string) error {
	cards := cp.fleet.Catalog.Listings(func(c catalog.Listing) bool { return c.Digest == digest && presence.Of(c.Holder.State).LendsFiles })
	if len(cards) == 0 {
		return errNoHolder
	}
	m := replicaOf(cards[max(0, slices.IndexFunc(cards, func(c catalog.Listing) bool { return catalog.SameName(c.Name, name) }))])
	return cp.copyModel(ctx, m, cp.sources(m))
}

// replicaRoom is what the replicas leave of --replica-disk, in bytes. Slices are not subtracted.
func (cp *Copier) replicaRoom(ctx context.Context) (int64, error) {
	local, err := cp.store.List(ctx)
	if err != nil {
		return 0, err
	}
	var replicas int64
	counted := map[string]bool{} // names may share a file
	for _, m := range local {
		if m.Replica && !counted[m.Digest] {
			counted[m.Digest] = true
			replicas += m.Size
		}
	}
	budget := cp.env.Config.ReplicaDisk
	if budget < 0 {
		budget = (cp.store.FreeBytes() + replicas + cp.store.SliceBytes()) / 4
	}
	return budget - replicas, nil
}

func replicaOf(c catalog.Listing) reports.Target {
	t := c.Target()
	t.Replica = true
	return t
}

// DeleteReplica deletes a model if it is still a replica, once its running requests have ended. It
// goes to the trash unless a node that responds has the owner's file.
func (cp *Copier) DeleteReplica(ctx context.Context, name, why string) error {
	m, err := cp.store.Resolve(name)
	if err != nil || !m.Replica {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, unloadTime)
	defer cancel()
	if err := cp.library.Unload(ctx, name); err != nil {
		return err
	}
	owners := cp.fleet.Catalog.Listings(func(c catalog.Listing) bool {
		return c.Digest == m.Digest && c.Source != catalog.SourceReplica && presence.Of(c.Holder.State).LendsFiles
	})
	defer cp.library.changed()
	_, err = cp.store.Remove(models.Order{Name: name, Digest: m.Digest, Reason: "the planner made this copy, and " + why, Replica: true, Redundant: len(owners) > 0})
	if errors.Is(err, models.ErrNotFound) { // the owner has deleted or adopted it
		return nil
	}
	return err
}

// RefreshReplica makes a replica follow the owner's model of its name. It takes over new settings,
// and is deleted when the name means another file.
func (cp *Copier) RefreshReplica(ctx context.Context, m models.Model) error {
	owned := slices.DeleteFunc(cp.fleet.Catalog.ServingName(m.Name), func(c catalog.Listing) bool { return c.Source == catalog.SourceReplica })
	if len(owned) == 0 || slices.ContainsFunc(owned, func(c catalog.Listing) bool {
		return c.Digest == "" || c.Digest == m.Digest && c.DefinitionID == m.Definition().ID()
	}) {
		return nil
	}
	i := slices.IndexFunc(owned, func(c catalog.Listing) bool { return c.Digest == m.Digest })
	if i < 0 {
		return cp.DeleteReplica(ctx, m.Name, "the name means another file on "+owned[0].Holder.Name)
	}
	target := replicaOf(owned[i])
	d, err := cp.definitionFrom(ctx, owned[i].Holder.ID, target)
	if err != nil || d == nil {
		return err
	}
	defer cp.library.changed()
	_, err = cp.copyWeights(ctx, target, d, cp.sources(target), nil)
	return err
}
