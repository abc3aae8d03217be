package catalog

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/models"
)

// Deletion is the order to delete a name on some nodes, together with the planner's copies on all.
// It concerns only the files that its author knew of, and each node applies it once.
type Deletion struct {
	Name    string      `json:"name"`
	Version time.Time   `json:"version"` // no later version is concerned
	Nodes   []member.ID `json:"nodes"`
	// Files are the versions that were deleted everywhere. Their copies are deleted on other nodes
	// too: a machine may join and copy a file before its source has heard of the deletion.
	Files []time.Time `json:"files,omitempty"`

	// Nodes of release 0.4.0 neither write nor pass on the remaining fields.

	Digests []string `json:"digests,omitempty"` // of the files that its author knew of
	// Applied are the nodes that have carried it out. A file that one of them has again was restored.
	Applied []member.ID `json:"applied,omitempty"`
	// Unassign asks the Raft leader to end the model's assignment and pin, which its author could not.
	Unassign bool `json:"unassign,omitempty"`
}

func (d Deletion) hasFile(version time.Time) bool { return slices.ContainsFunc(d.Files, version.Equal) }

// concerns reports whether the order applies to a copy. It spares one that the owner has asked for
// again since, on a node that had not heard of the order. Orders of release 0.4.0 spare none: their
// authors do not read Requested, so a node with a fast clock would ignore them.
func (d Deletion) concerns(l Listing) bool {
	overruled := len(d.Digests) > 0 && l.Source != SourceReplica && l.Requested.After(d.Version)
	return d.covers(l) && !overruled
}

// covers reports whether the order names the file and the node of a copy.
func (d Deletion) covers(l Listing) bool {
	if !changeable(l.Model) || l.Modified.After(d.Version) || !SameName(d.Name, l.Name) {
		return false
	}
	isReplica := l.Source == SourceReplica
	if len(d.Digests) == 0 || l.Digest == "" { // the version has to identify the file
		return isReplica || d.hasFile(l.Modified)
	}
	return slices.Contains(d.Digests, l.Digest) && (isReplica || d.hasFile(l.Modified) || slices.Contains(d.Nodes, l.Holder.ID))
}

// includes reports whether d orders all that another deletion does.
func (d Deletion) includes(other Deletion) bool {
	if !SameName(d.Name, other.Name) || d.Version.Before(other.Version) || other.Unassign && !d.Unassign {
		return false
	}
	sparesFile := slices.ContainsFunc(other.Files, func(version time.Time) bool { return !d.hasFile(version) })
	return !sparesFile && containsAll(d.Nodes, other.Nodes) && containsAll(d.Digests, other.Digests)
}

func containsAll[T comparable](set, wanted []T) bool {
	return !slices.ContainsFunc(wanted, func(v T) bool { return !slices.Contains(set, v) })
}

// union returns a sorted set of at most recordsMax values.
func union[T cmp.Ordered](a, b []T) []T {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return newest(slices.Compact(all))
}

// changeable is false for a file that another program or --model provides, which no record concerns.
func changeable(card contract.Model) bool {
	return card.Source == string(models.Own) || card.Source == SourceReplica
}

// deleteLocked takes an order, or the news of who has applied a known one.
func (c *Catalog) deleteLocked(d Deletion) (changed bool) {
	d.Applied = union(d.Applied, nil)
	if i := slices.IndexFunc(c.Deletions, func(o Deletion) bool { return o.includes(d) }); i >= 0 {
		known := &c.Deletions[i]
		if !d.includes(*known) {
			return false
		}
		applied := union(known.Applied, d.Applied)
		changed = !slices.Equal(applied, known.Applied)
		known.Applied = applied
		return changed
	}
	if len(c.Deletions) == recordsMax && !d.Version.After(c.Deletions[0].Version) {
		return false
	}
	c.Deletions = appendBounded(slices.DeleteFunc(c.Deletions, d.includes), d)
	slices.SortFunc(c.Deletions, func(a, b Deletion) int { return a.Version.Compare(b.Version) })
	return true
}

// DeleteHere records that a model was deleted on this node, so that the planner's copies of it go too.
func (c *Catalog) DeleteHere(name, digest string) {
	c.edit(func() bool {
		d := c.newDeletionLocked(name)
		d.Applied = d.Nodes
		d.Digests = c.digestsLocked(name, digest, false)
		c.buryAbsentLocked(d)
		return c.deleteLocked(d)
	})
}

// DeleteEverywhere orders all nodes that belong to the cluster now to delete the known files of a
// name. A machine that joins later keeps its own file. assigned is the digest of the name's assignment,
// or "". It also returns the absent nodes that have to apply the order.
func (c *Catalog) DeleteEverywhere(name, assigned string, unassign bool) (d Deletion, pending []Absent) {
	c.edit(func() bool {
		d = c.newDeletionLocked(name)
		d.Nodes = slices.AppendSeq(d.Nodes, maps.Keys(c.Nodes))
		d.Digests = c.digestsLocked(name, assigned, true)
		d.Unassign = unassign
		for _, l := range c.copiesLocked(name) {
			if changeable(l.Model) && !d.hasFile(l.Modified) {
				d.Files = append(d.Files, l.Modified)
			}
			if c.isAbsentLocked(l.Holder.ID) && !c.deletedLocked(l) {
				h := c.Nodes[l.Holder.ID]
				pending = append(pending, Absent{l.Holder.ID, h.Name, h.Follows && changeable(l.Model), h.Started})
				c.buryLocked(Tombstone{l.Holder.ID, h.Started, l.Name})
			}
		}
		c.deleteLocked(d)
		return true
	})
	slices.SortFunc(pending, func(a, b Absent) int { return cmp.Compare(a.Name, b.Name) })
	return d, pending
}

func (c *Catalog) newDeletionLocked(name string) Deletion {
	newest := c.newestLocked(name)
	for _, l := range c.copiesLocked(name) {
		newest = later(newest, l.Requested)
	}
	version := later(c.o.Now(), newest.Add(time.Millisecond)).Round(0)
	return Deletion{Name: name, Version: version, Nodes: []member.ID{c.o.Self.ID}}
}

// digestsLocked lists a file, which may be "", and the older ones that it has replaced. With
// everywhere, it lists all files that a name is known to mean or to have meant.
func (c *Catalog) digestsLocked(name, digest string, everywhere bool) []string {
	digests := []string{digest}
	if i := c.updateOfLocked(name); i >= 0 && (everywhere || c.Updates[i].Card.Digest == digest) {
		digests = slices.Concat(digests, c.Updates[i].Replaces, []string{c.Updates[i].Card.Digest})
	}
	for _, l := range c.copiesLocked(name) {
		if everywhere {
			digests = append(digests, l.Digest)
		}
	}
	return union(slices.DeleteFunc(digests, func(digest string) bool { return digest == "" }), nil)
}

func (c *Catalog) isAbsentLocked(id member.ID) bool {
	return id != c.o.Self.ID && !c.live[id].responds()
}

// buryAbsentLocked tells nodes of release 0.3.0 which copies of absent nodes an order concerns.
func (c *Catalog) buryAbsentLocked(d Deletion) {
	for _, l := range c.copiesLocked(d.Name) {
		if c.isAbsentLocked(l.Holder.ID) && d.concerns(l) && !c.deletedLocked(l) {
			c.buryLocked(Tombstone{l.Holder.ID, c.Nodes[l.Holder.ID].Started, l.Name})
		}
	}
}

// deletedLocked reports whether an order concerns a copy. A restored copy counts as deleted until its
// node has given it a later version, which nodes of every release understand.
func (c *Catalog) deletedLocked(l Listing) bool {
	return slices.ContainsFunc(c.Deletions, func(d Deletion) bool { return d.concerns(l) })
}

// Deleted reports whether an order concerns a card if this node has it, even an order that it has applied.
func (c *Catalog) Deleted(card contract.Model) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deletedLocked(Listing{card, c.o.Self})
}

// Unapplied lists the orders that this node has yet to carry out.
func (c *Catalog) Unapplied() []Deletion {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.Deletions), c.applied)
}

func (c *Catalog) applied(d Deletion) bool { return slices.Contains(d.Applied, c.o.Self.ID) }

// MarkApplied records that this node has carried out those of some orders that concern none of its
// models. The caller makes sure that SetOwnModels is up to date, and that no copy of them is under way.
func (c *Catalog) MarkApplied(orders []Deletion) {
	c.edit(func() bool { return c.markAppliedLocked(orders) })
}

func (c *Catalog) markAppliedLocked(orders []Deletion) (changed bool) {
	for _, d := range orders {
		if !slices.ContainsFunc(c.Own, func(own OwnModel) bool { return d.concerns(Listing{own.Card, c.o.Self}) }) {
			d.Applied = []member.ID{c.o.Self.ID}
			changed = c.deleteLocked(d) || changed
		}
	}
	return changed
}

// adoptDeletionsLocked marks the orders that release 0.4.0 stored and carried out on this node.
func (c *Catalog) adoptDeletionsLocked() {
	c.markAppliedLocked(slices.DeleteFunc(slices.Clone(c.Deletions), func(d Deletion) bool { return len(d.Digests) > 0 }))
}

// Withdrawn reports whether an order has left it to the leader to end the assignment of a file, or with
// the digest "" the pin of a name. That lapses once a node has such a file again.
func (c *Catalog) Withdrawn(name, digest string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	ordered := slices.ContainsFunc(c.Deletions, func(d Deletion) bool {
		return d.Unassign && SameName(d.Name, name) && (digest == "" || slices.Contains(d.Digests, digest))
	})
	return ordered && !slices.ContainsFunc(c.copiesLocked(name), func(l Listing) bool {
		return (digest == "" || l.Digest == digest) && changeable(l.Model) && !c.deletedLocked(l)
	})
}

// Digests lists the files that a name is known to mean on any node, deleted or not.
func (c *Catalog) Digests(name string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.digestsLocked(name, "", true)
}

// HeldAs lists the copies of a file under any name, on all nodes, present or not, that no order concerns.
func (c *Catalog) HeldAs(digest string) (all []Listing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	copies := c.copiesWhereLocked(func(card *contract.Model) bool { return card.Digest == digest })
	return slices.DeleteFunc(copies, c.deletedLocked)
}

func (c *Catalog) lastDeletionLocked(name string) (last time.Time) {
	for _, d := range c.Deletions {
		if SameName(d.Name, name) {
			last = later(last, d.Version)
		}
	}
	return last
}
