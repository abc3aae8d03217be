package catalog

// This file has the owner's choices for this node: its default model, and the models that were removed
// from it. They need no quorum, and stay with the node when it joins another cluster.

import (
	"maps"
	"slices"
	"time"

	"tandem/node/internal/contract"
)

// declinedMax bounds the recorded removals, whose digests travel in every report.
const declinedMax = 32

// choices is part of the stored file. Its slices are replaced, never changed.
type choices struct {
	// Default is the name of this node's own default model. Releases up to 0.7.0 have stored none.
	Default string `json:"default,omitempty"`
	// DeclinedNames and Declined are the names and the files that the owner has removed here, the
	// latest last. Release 0.7.0 has stored only the files.
	DeclinedNames []string `json:"declined_names,omitempty"`
	Declined      []string `json:"declined,omitempty"`
}

// OwnDefault is the name that SetOwnDefault was last given, in this run or an earlier one.
func (c *Catalog) OwnDefault() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Default
}

// SetOwnDefault records this node's default model.
func (c *Catalog) SetOwnDefault(name string) {
	c.mu.Lock()
	c.Default = name
	c.mu.Unlock()
	c.Save()
}

// MarkRemoved records that the owner removes a model from this node, so that no version of it is copied
// back. Without withFile, the weights stay for another name.
func (c *Catalog) MarkRemoved(card contract.Model, withFile bool) {
	c.mu.Lock()
	c.DeclinedNames = withLatest(c.DeclinedNames, key(card.Name))
	if withFile && card.Digest != "" {
		c.Declined = withLatest(c.Declined, card.Digest)
	}
	c.removing[key(card.Name)] = card.Requested
	maps.DeleteFunc(c.removing, func(name string, _ time.Time) bool { return !slices.Contains(c.DeclinedNames, name) })
	c.mu.Unlock()
	c.Save()
}

func withLatest(list []string, entry string) []string {
	others := without(list, entry)
	return append(others[max(0, len(others)+1-declinedMax):], entry)
}

func without(list []string, entries ...string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(e string) bool { return slices.Contains(entries, e) })
}

// IsRemoved reports whether the owner has removed a name from this node, or its file under any name.
func (c *Catalog) IsRemoved(name, digest string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.DeclinedNames, key(name)) || slices.Contains(c.Declined, digest)
}

// Removed lists the files that were removed from this node, and those that the removed names mean now.
// Planners of every release go by digests.
func (c *Catalog) Removed() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.DeclinedNames) == 0 {
		return slices.Clone(c.Declined)
	}
	current := map[string]bool{}
	for _, h := range c.Nodes {
		for i := range h.Models {
			if m := &h.Models[i]; m.Digest != "" && slices.Contains(c.DeclinedNames, key(m.Name)) {
				current[m.Digest] = true
			}
		}
	}
	return union(c.Declined, slices.Collect(maps.Keys(current)))
}

// readmitLocked ends the removal of a model that the owner has brought back to this node. A list that was
// made before the deletion ended still has the removed model, which does not count.
func (c *Catalog) readmitLocked(card contract.Model) {
	requested, removing := c.removing[key(card.Name)]
	if !slices.Contains(c.DeclinedNames, key(card.Name)) || card.Source == SourceReplica || removing && requested.Equal(card.Requested) {
		return
	}
	c.DeclinedNames = without(c.DeclinedNames, key(card.Name))
	c.Declined = without(c.Declined, c.digestsLocked(card.Name, card.Digest, false)...)
}

// adoptRemovalsLocked finds the names of the files whose removal release 0.7.0 has stored.
func (c *Catalog) adoptRemovalsLocked() {
	if len(c.DeclinedNames) > 0 {
		return
	}
	note := func(name string, digests ...string) {
		removed := slices.ContainsFunc(digests, func(d string) bool { return slices.Contains(c.Declined, d) })
		here := slices.ContainsFunc(c.Own, func(own OwnModel) bool { return SameName(own.Card.Name, name) })
		if removed && !here {
			c.DeclinedNames = withLatest(c.DeclinedNames, key(name))
		}
	}
	for _, h := range c.Nodes {
		for _, m := range h.Models {
			note(m.Name, m.Digest)
		}
	}
	for _, u := range c.Updates {
		note(u.Card.Name, u.Replaces...)
	}
}
