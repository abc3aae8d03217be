package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// precedence orders the cards of one name, so that nodes with the same reports pick the same
// file: those of serving and sleeping nodes first, then those with a digest, then the newest.
func precedence(a, b Listing) int {
	first := func(a, b bool) int {
		switch {
		case a == b:
			return 0
		case a:
			return -1
		}
		return 1
	}
	return cmp.Or(first(a.Holder.Available(), b.Holder.Available()), first(a.Digest != "", b.Digest != ""),
		b.Modified.Compare(a.Modified), cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.Holder.Name, b.Holder.Name))
}

// Superseding returns the file of a peer that takes precedence over a local one of its name.
// The built-in model may differ between releases, and every node serves its own.
func (c *Catalog) Superseding(m models.Model) (reports.Target, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	self, cards := c.live[c.o.Self.ID], c.namedLocked(m.Name, false)
	if self == nil || len(cards) == 0 || m.Digest == "" || m.Name == builtin.Name {
		return reports.Target{}, false
	}
	best, own := cards[0], contract.Model{Digest: m.Digest, Modified: m.Modified}
	return best.Target(), best.Digest != "" && best.Digest != m.Digest && precedence(best, Listing{own, self.Member}) < 0
}

// Conflict describes the different files that have a name; "" if there is only one.
func (c *Catalog) Conflict(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conflictLocked(name)
}

func (c *Catalog) conflictLocked(name string) string {
	cards := c.namedLocked(name, true)
	if len(cards) == 0 || name == builtin.Name {
		return ""
	}
	chosen := cards[0]
	for _, a := range c.awayLocked(name) { // its return would change the responses
		if a.Modified.After(chosen.Modified) {
			cards = append(cards, Listing{a.Model, member.Member{Name: a.Holder.Name + ", which is away"}})
		}
	}
	var digests, files []string
	for _, l := range cards {
		if l.Digest != "" && !slices.Contains(digests, l.Digest) {
			digests, files = append(digests, l.Digest), append(files, fmt.Sprintf("%s (sha256 %.12s)", l.Holder.Name, l.Digest))
		}
	}
	if len(files) < 2 {
		return ""
	}
	return fmt.Sprintf("model %s is a different file on %s; requests use the newest available one, that of %s; use the same file everywhere, or different names",
		BareName(name), strings.Join(files, " and "), chosen.Holder.Name)
}

// Conflicts is Conflict for all names that have one.
func (c *Catalog) Conflicts() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	digests, differing := map[string]string{}, map[string]bool{}
	note := func(card *contract.Model) {
		name := BareName(card.Name)
		digests[name] = cmp.Or(digests[name], card.Digest)
		if card.Digest != "" && card.Digest != digests[name] {
			differing[name] = true
		}
	}
	for i := range c.Own {
		note(&c.Own[i].Card)
	}
	for _, h := range c.Nodes {
		for i := range h.Models {
			note(&h.Models[i])
		}
	}
	conflicts := map[string]string{}
	for name := range differing {
		if problem := c.conflictLocked(name); problem != "" {
			conflicts[name] = problem
		}
	}
	return conflicts
}
