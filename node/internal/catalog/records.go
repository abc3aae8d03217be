package catalog

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/models"
)

// The version of a file is its card's Modified. A new file gets a version above all that are known
// for its name (see Newest), and a copy keeps that of its source, so wrong clocks reorder nothing.

// SourceReplica is the Source of a copy that the planner made.
const SourceReplica = "replica"

// Records are the changes that every node passes on, oldest first.
type Records struct {
	Updates   []Update    `json:"updates,omitempty"`
	Deletions []Deletion  `json:"deletions,omitempty"`
	Gone      []Departure `json:"gone,omitempty"`
	// Tombstones tell nodes of release 0.3.0 of the other two kinds.
	Tombstones []Tombstone `json:"tombstones,omitempty"`
}

// Update says that a file has replaced others under a name.
type Update struct {
	Card     contract.Model `json:"card"`
	Replaces []string       `json:"replaces"` // digests
}

// Deletion says that a name was deleted on some nodes, together with the planner's copies on all.
// It concerns no later version.
type Deletion struct {
	Name    string      `json:"name"`
	Version time.Time   `json:"version"`
	Nodes   []member.ID `json:"nodes"`
	// Files are the versions that were deleted everywhere. Their copies are deleted on other nodes
	// too: a machine may join and copy a file before its source has heard of the deletion.
	Files []time.Time `json:"files,omitempty"`
}

func (d Deletion) hasFile(version time.Time) bool { return slices.ContainsFunc(d.Files, version.Equal) }

// Tombstone says that one run of an absent node no longer counts as having a model.
type Tombstone struct {
	Node    member.ID `json:"node"`
	Started time.Time `json:"started"`
	Model   string    `json:"model,omitempty"` // "": all
}

// News is what a node tells its peers.
type News struct {
	Records
	Absent map[member.ID]holding `json:"absent,omitempty"`
}

// Revision changes whenever News does.
func (c *Catalog) Revision() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.revision
}

// News also returns this node's models whose disk is absent.
func (c *Catalog) News() (n News, missing []contract.Model) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n.Records = Records{slices.Clone(c.Updates), slices.Clone(c.Deletions), slices.Clone(c.Gone), slices.Clone(c.Tombstones)}
	n.Absent = map[member.ID]holding{}
	for id, h := range c.Nodes {
		if !c.live[id].responds() {
			n.Absent[id] = h
		}
	}
	for _, own := range c.Own {
		if own.Missing {
			missing = append(missing, own.Card)
		}
	}
	return n, missing
}

// Merge takes a peer's News. The order in which news arrive does not matter.
func (c *Catalog) Merge(n News) {
	c.edit(func() (changed bool) {
		for _, d := range newest(n.Gone) {
			changed = c.departLocked(d) || changed
		}
		for id, h := range n.Absent {
			changed = c.adoptLocked(id, h) || changed
		}
		for _, u := range newest(n.Updates) {
			changed = c.updateLocked(u) || changed
		}
		for _, d := range newest(n.Deletions) {
			changed = c.deleteLocked(d) || changed
		}
		for _, t := range newest(n.Tombstones) {
			changed = c.buryLocked(t) || changed
		}
		return changed
	})
}

func newest[T any](records []T) []T { return records[max(0, len(records)-recordsMax):] }

// buryLocked applies a tombstone, unless its node is present or has run again since.
func (c *Catalog) buryLocked(t Tombstone) (changed bool) {
	h := c.Nodes[t.Node]
	if c.live[t.Node].lists() || h.Started.After(t.Started) {
		return false
	}
	left := slices.DeleteFunc(slices.Clone(h.Models), func(m contract.Model) bool { return t.Model == "" || m.Name == t.Model })
	if len(left) == len(h.Models) {
		return false
	}
	h.Models = left
	c.Nodes[t.Node], c.Tombstones = h, appendBounded(c.Tombstones, t)
	return true
}

// noteUpdateLocked records that this node has a new file. It replaces the file that the name had
// here, and older ones from the same origin; other files of the name belong to somebody else.
func (c *Catalog) noteUpdateLocked(card, last contract.Model) {
	if card.Digest == "" || card.Source == SourceReplica {
		return
	}
	u := Update{Card: card}
	replace := func(old contract.Model) {
		if old.Digest != "" && old.Digest != card.Digest && old.Modified.Before(card.Modified) {
			u.Replaces = append(u.Replaces, old.Digest)
		}
	}
	replace(last)
	for _, other := range c.copiesLocked(card.Name) {
		if card.Origin != "" && other.Origin == card.Origin {
			replace(other.Model)
		}
	}
	if len(u.Replaces) > 0 {
		c.updateLocked(u)
	}
}

// updateLocked keeps one update for each name: the latest file, and all that any has replaced.
func (c *Catalog) updateLocked(u Update) (changed bool) {
	i := c.updateOfLocked(u.Card.Name)
	var old Update
	if i >= 0 {
		old = c.Updates[i]
	}
	merged := Update{Card: old.Card, Replaces: slices.Concat(old.Replaces, u.Replaces)}
	if cmp.Or(u.Card.Modified.Compare(old.Card.Modified), cmp.Compare(u.Card.Digest, old.Card.Digest)) > 0 {
		merged.Card = u.Card
	}
	slices.Sort(merged.Replaces)
	merged.Replaces = newest(slices.Compact(merged.Replaces))
	switch {
	case i >= 0:
		c.Updates[i] = merged
	case len(c.Updates) < recordsMax || u.Card.Modified.After(c.Updates[0].Card.Modified):
		c.Updates = appendBounded(c.Updates, merged)
	default:
		return false
	}
	slices.SortFunc(c.Updates, func(a, b Update) int { return a.Card.Modified.Compare(b.Card.Modified) })
	return !reflect.DeepEqual(merged, old)
}

func (c *Catalog) updateOfLocked(name string) int {
	return slices.IndexFunc(c.Updates, func(u Update) bool { return SameName(u.Card.Name, name) })
}

func (c *Catalog) deleteLocked(d Deletion) (changed bool) {
	known := slices.ContainsFunc(c.Deletions, func(o Deletion) bool { return o.includes(d) })
	if known || len(c.Deletions) == recordsMax && !d.Version.After(c.Deletions[0].Version) {
		return false
	}
	c.Deletions = appendBounded(slices.DeleteFunc(c.Deletions, d.includes), d)
	slices.SortFunc(c.Deletions, func(a, b Deletion) int { return a.Version.Compare(b.Version) })
	return true
}

// includes reports whether d deletes all that another deletion does.
func (d Deletion) includes(other Deletion) bool {
	if !SameName(d.Name, other.Name) || d.Version.Before(other.Version) {
		return false
	}
	sparesNode := slices.ContainsFunc(other.Nodes, func(id member.ID) bool { return !slices.Contains(d.Nodes, id) })
	sparesFile := slices.ContainsFunc(other.Files, func(version time.Time) bool { return !d.hasFile(version) })
	return !sparesNode && !sparesFile
}

// Delete records that a name is deleted on this node, or on all that belong to the cluster now. A
// machine that joins later keeps its own file. It returns the absent nodes that still have to do it.
func (c *Catalog) Delete(name string, everywhere bool) (pending []Absent) {
	c.edit(func() bool {
		d := Deletion{Name: name, Version: later(c.o.Now(), c.newestLocked(name).Add(time.Millisecond)).Round(0), Nodes: []member.ID{c.o.Self.ID}}
		if everywhere {
			d.Nodes = slices.AppendSeq(d.Nodes, maps.Keys(c.Nodes))
		}
		for _, l := range c.copiesLocked(name) {
			if everywhere && changeable(l.Model) && !d.hasFile(l.Modified) {
				d.Files = append(d.Files, l.Modified)
			}
			h, id := c.Nodes[l.Holder.ID], l.Holder.ID
			concerned := everywhere || l.Source == SourceReplica
			if concerned && id != c.o.Self.ID && !c.live[id].responds() && !c.deletedLocked(l) {
				pending = append(pending, Absent{id, h.Name, h.Follows && changeable(l.Model)})
				c.buryLocked(Tombstone{id, h.Started, l.Name})
			}
		}
		c.deleteLocked(d)
		return true
	})
	slices.SortFunc(pending, func(a, b Absent) int { return cmp.Compare(a.Name, b.Name) })
	return pending
}

// changeable is false for a file that another program or --model provides, which no record concerns.
func changeable(card contract.Model) bool {
	return card.Source == string(models.Own) || card.Source == SourceReplica
}

func (c *Catalog) deletedLocked(l Listing) bool {
	return changeable(l.Model) && slices.ContainsFunc(c.Deletions, func(d Deletion) bool {
		concerned := l.Source == SourceReplica || slices.Contains(d.Nodes, l.Holder.ID) || d.hasFile(l.Modified)
		return concerned && !l.Modified.After(d.Version) && SameName(d.Name, l.Name)
	})
}

// replacementLocked is the file that has replaced a copy. An update lapses when no node has its file
// any more.
func (c *Catalog) replacementLocked(l Listing) (contract.Model, bool) {
	i := c.updateOfLocked(l.Name)
	if i < 0 || !changeable(l.Model) {
		return contract.Model{}, false
	}
	u := c.Updates[i]
	replaced := l.Digest != u.Card.Digest && l.Modified.Before(u.Card.Modified) && slices.Contains(u.Replaces, l.Digest)
	return u.Card, replaced && slices.ContainsFunc(c.copiesLocked(l.Name), func(o Listing) bool {
		return o.Digest == u.Card.Digest && !c.deletedLocked(o)
	})
}

func (c *Catalog) obsoleteLocked(l Listing) bool {
	_, replaced := c.replacementLocked(l)
	return replaced || c.deletedLocked(l)
}

// Fate says what has to become of one of this node's models.
type Fate struct {
	Deleted     bool
	Replacement *contract.Model
}

// Obsolete reports whether the model must no longer be served.
func (f Fate) Obsolete() bool { return f.Deleted || f.Replacement != nil }

// FateOf needs the name, digest, version and source of a card.
func (c *Catalog) FateOf(card contract.Model) (f Fate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := Listing{card, c.o.Self}
	f.Deleted = c.deletedLocked(l)
	if newer, replaced := c.replacementLocked(l); replaced && !f.Deleted {
		f.Replacement = &newer
	}
	return f
}

// Replacement is the file that has replaced another one under a name.
func (c *Catalog) Replacement(name, digest string) (contract.Model, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.replacementLocked(Listing{Model: contract.Model{Name: name, Digest: digest, Source: string(models.Own)}})
}

// Outdated lists the absent nodes whose file of a name has been replaced.
func (c *Catalog) Outdated(name string) []Absent {
	absent := c.Absent()
	c.mu.Lock()
	defer c.mu.Unlock()
	copies := c.copiesLocked(name)
	return slices.DeleteFunc(absent, func(node Absent) bool {
		return !slices.ContainsFunc(copies, func(l Listing) bool {
			_, replaced := c.replacementLocked(l)
			return l.Holder.ID == node.ID && replaced
		})
	})
}

// Newest is the latest version that is known of a name, or of its deletion.
func (c *Catalog) Newest(name string) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.newestLocked(name)
}

func (c *Catalog) newestLocked(name string) time.Time {
	newest := c.lastDeletionLocked(name)
	for _, l := range c.copiesLocked(name) {
		newest = later(newest, l.Modified)
	}
	if i := c.updateOfLocked(name); i >= 0 {
		newest = later(newest, c.Updates[i].Card.Modified)
	}
	return newest
}

func (c *Catalog) lastDeletionLocked(name string) (last time.Time) {
	for _, d := range c.Deletions {
		if SameName(d.Name, name) {
			last = later(last, d.Version)
		}
	}
	return last
}

// VersionOfCopy is the version that a new copy of a file gets: that of its sources. Where they have
// survived a deletion, it is raised above that. stated is for a source that has not reported yet.
func (c *Catalog) VersionOfCopy(name, digest string, stated time.Time) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	version, survives := stated, false
	for _, l := range c.copiesLocked(name) {
		if l.Digest == digest {
			version, survives = later(version, l.Modified), survives || !c.deletedLocked(l)
		}
	}
	if survives {
		return later(version, c.lastDeletionLocked(name).Add(time.Millisecond))
	}
	return version
}
