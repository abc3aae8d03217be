package catalog

import (
	"cmp"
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
	for _, former := range c.Former {
		if SameName(former.Name, card.Name) && former.Origin == card.Origin {
			replace(former)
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
	merged := Update{Card: old.Card, Replaces: union(old.Replaces, u.Replaces)}
	if cmp.Or(u.Card.Modified.Compare(old.Card.Modified), cmp.Compare(u.Card.Digest, old.Card.Digest)) > 0 {
		merged.Card = u.Card
	}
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

// obsoleteLocked reports whether a copy must no longer be served. One that was replaced is better than
// none while no node that is present has its successor.
func (c *Catalog) obsoleteLocked(l Listing) bool {
	newer, replaced := c.replacementLocked(l)
	return replaced && c.presentLocked(newer) || c.deletedLocked(l)
}

// presentLocked reports whether a node that takes requests, or can be woken, lists a file.
func (c *Catalog) presentLocked(card contract.Model) bool {
	is := func(l Listing) bool {
		return l.Digest == card.Digest && SameName(l.Name, card.Name) && !c.deletedLocked(l)
	}
	for _, n := range c.live {
		if n.lists() && slices.ContainsFunc(n.byName[key(card.Name)], func(i int) bool { return is(Listing{n.cards[i], n.Member}) }) {
			return true
		}
	}
	return slices.ContainsFunc(c.Own, func(own OwnModel) bool { return !own.Missing && is(Listing{own.Card, c.o.Self}) })
}

// Fate says what has to become of one of this node's models.
type Fate struct {
	Deleted bool
	// Restored is set if the model is back after this node has applied its deletion, or was pulled
	// after it. It is the version that the model needs, to be served by nodes of every release.
	Restored    time.Time
	Replacement *contract.Model
	Obsolete    bool // the model must no longer be served
}

// FateOf needs the name, digest, times and source of a card.
func (c *Catalog) FateOf(card contract.Model) (f Fate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := Listing{card, c.o.Self}
	for _, d := range c.Deletions {
		switch {
		case !d.covers(l):
		case d.concerns(l) && !c.applied(d):
			return Fate{Deleted: true, Obsolete: true}
		default:
			f.Restored = later(f.Restored, d.Version.Add(time.Millisecond))
		}
	}
	if newer, replaced := c.replacementLocked(l); replaced && f.Restored.IsZero() {
		f.Replacement = &newer
		f.Obsolete = c.presentLocked(newer)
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

// Updating names the other nodes that respond, and still have a file of a name that has been replaced.
func (c *Catalog) Updating(name string) (nodes []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.copiesLocked(name) {
		if _, replaced := c.replacementLocked(l); replaced && l.Holder.ID != c.o.Self.ID && !c.isAbsentLocked(l.Holder.ID) {
			nodes = append(nodes, l.Holder.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// Newest is the latest version that is known of a name, or of its deletion.
func (c *Catalog) Newest(name string) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.newestLocked(name)
}

// StoredNewest is Newest for a command that works on a node's data directory. It writes nothing.
func StoredNewest(dir, name string) time.Time {
	c := &Catalog{o: Options{Dir: dir}}
	if c.read() != nil {
		return time.Time{}
	}
	return c.Newest(name)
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
