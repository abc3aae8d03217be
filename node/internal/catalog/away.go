package catalog

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
)

// awayRetry is what a client is told of a model that is away: about a reboot.
const awayRetry = 30 * time.Second

// Away is a model whose node, or whose disk on that node, is absent.
type Away struct {
	Listing
	Disk bool // the node is there
}

// Away lists the absent copies of a name, or of all models for "", by name and node.
func (c *Catalog) Away(name string) []Away {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awayLocked(name)
}

func (c *Catalog) awayLocked(name string) (all []Away) {
	add := func(node member.Member, disk bool, cards ...contract.Model) {
		for _, card := range cards {
			wanted := name == "" || BareName(card.Name) == BareName(name)
			if l := (Listing{card, node}); wanted && !c.obsoleteLocked(l) {
				all = append(all, Away{l, disk})
			}
		}
	}
	for _, own := range c.Own {
		if own.Missing {
			add(c.o.Self, true, own.Card)
		}
	}
	for id, h := range c.Nodes {
		if n := c.live[id]; n.lists() {
			add(n.Member, true, n.missing...)
		} else {
			add(member.Member{ID: id, Name: h.Name}, false, h.Models...)
		}
	}
	slices.SortFunc(all, func(a, b Away) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Holder.Name, b.Holder.Name))
	})
	return all
}

// Unavailable lists the absent copies of the models that no present node has.
func (c *Catalog) Unavailable() (all []Away) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range c.awayLocked("") {
		if len(c.namedLocked(a.Name, true)) == 0 {
			all = append(all, a)
		}
	}
	return all
}

// AwayError is the refusal for a model of which there are only these copies, at least one.
func AwayError(copies []Away) error {
	var where []string
	for _, a := range copies {
		if a.Disk {
			where = append(where, fmt.Sprintf("node %s cannot reach its file (is the disk mounted? was the file overwritten?)", a.Holder.Name))
		} else {
			where = append(where, fmt.Sprintf("node %s is away", a.Holder.Name))
		}
	}
	return contract.Busy(http.StatusServiceUnavailable, awayRetry, "model %s is unavailable: %s; it is served again when that returns", copies[0].Name, strings.Join(where, ", "))
}
