package catalog

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
)

// Departure says that a node was removed or reinstalled. It holds until that node runs again.
type Departure struct {
	Node      member.ID `json:"node"`
	Started   time.Time `json:"started"`             // of its last known run
	Successor member.ID `json:"successor,omitempty"` // the new installation on its machine
}

// Absent is a node of the cluster that does not respond now.
type Absent struct {
	ID      member.ID
	Name    string
	Follows bool      // it applies the changes that it has missed when it returns
	Started time.Time // of its last known run
}

// Absent lists the nodes that sleep, are stopped or have failed, by name.
func (c *Catalog) Absent() (all []Absent) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, h := range c.Nodes {
		if !c.live[id].responds() {
			all = append(all, Absent{id, h.Name, h.Follows, h.Started})
		}
	}
	slices.SortFunc(all, func(a, b Absent) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return all
}

// Departed reports whether a node was removed or reinstalled.
func (c *Catalog) Departed(id member.ID) bool {
	return slices.ContainsFunc(c.Departures(), func(d Departure) bool { return d.Node == id })
}

// Reinstalled reports whether a new installation has taken a node's place.
func (c *Catalog) Reinstalled(id member.ID) bool {
	return slices.ContainsFunc(c.Departures(), func(d Departure) bool { return d.Node == id && d.Successor != "" })
}

// Forgotten reports whether a node has departed and does not respond, so that no list shows it.
func (c *Catalog) Forgotten(id member.ID) bool {
	c.mu.Lock()
	responds := c.live[id].responds()
	c.mu.Unlock()
	return c.Reinstalled(id) || c.Departed(id) && !responds
}

// Departures lists the nodes that were removed or reinstalled, oldest first.
func (c *Catalog) Departures() []Departure {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.Gone)
}

// Remove makes all nodes forget an absent one.
func (c *Catalog) Remove(id member.ID) {
	c.edit(func() bool { return c.departLocked(Departure{Node: id, Started: c.Nodes[id].Started}) })
}

// Settle finds the absent nodes whose name and address a new installation has taken. remembered
// stands in for the address where release 0.3.0 has stored none.
func (c *Catalog) Settle(remembered func(member.ID) bool) {
	c.edit(func() (changed bool) {
		for id, h := range c.Nodes {
			if h.Peer == "" && c.live[id] == nil && !remembered(id) {
				delete(c.Nodes, id)
			}
			for _, n := range c.live {
				if n.ID != id && n.responds() && n.Name == h.Name && slices.Contains(n.Peer, h.Peer) {
					changed = c.departLocked(Departure{id, h.Started, n.ID}) || changed
				}
			}
		}
		return changed
	})
}

// departLocked takes a departure, unless its node responds or has run again since.
func (c *Catalog) departLocked(d Departure) (isNew bool) {
	h := c.Nodes[d.Node]
	known := slices.ContainsFunc(c.Gone, func(o Departure) bool { return o.Node == d.Node })
	if known || d.Node == c.o.Self.ID || c.live[d.Node].responds() || h.Started.After(d.Started) {
		return false
	}
	c.Gone = appendBounded(c.Gone, d)
	c.Tombstones = appendBounded(c.Tombstones, Tombstone{Node: d.Node, Started: d.Started})
	c.Nodes[d.Node] = h // so that dropGoneLocked reports it
	return true
}

// dropGoneLocked forgets the nodes that have departed, and returns them.
func (c *Catalog) dropGoneLocked() (gone []member.ID) {
	for _, d := range c.Gone {
		if h, known := c.Nodes[d.Node]; known {
			for _, m := range h.Models {
				if d.Successor != "" && m.Origin != "" {
					c.Former = appendBounded(c.Former, m)
				}
			}
			delete(c.Nodes, d.Node)
			delete(c.live, d.Node)
			gone = append(gone, d.Node)
		}
	}
	return gone
}

// adoptLocked takes what a peer knows of an absent node, unless this node knows as much.
func (c *Catalog) adoptLocked(id member.ID, theirs holding) (changed bool) {
	_, invalid := member.ParseID(string(id))
	departed := slices.ContainsFunc(c.Gone, func(d Departure) bool { return d.Node == id })
	if invalid != nil || departed || id == c.o.Self.ID || c.live[id].responds() || theirs.Peer == "" {
		return false
	}
	own, known := c.Nodes[id]
	newer := cmp.Or(theirs.Started.Compare(own.Started), theirs.lastChange().Compare(own.lastChange())) > 0
	if known && !newer || !known && len(c.Nodes) >= nodesMax {
		return false
	}
	c.Nodes[id] = theirs
	return true
}

func (h holding) lastChange() (last time.Time) {
	for _, m := range h.Models {
		last = later(last, m.Modified)
	}
	return last
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func appendBounded[T any](list []T, entry T) []T {
	return append(slices.Clone(list[max(0, len(list)+1-recordsMax):]), entry)
}
