package simulation

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// claim is a file that the owner has put on a machine: by a pull, an import or a restore. The
// machine must keep it until the owner deletes or updates it. The fields of claims and orders need
// the world's lock.
type claim struct {
	host    *host
	version int
	void    bool // a deletion may apply to it
}

// order is a deletion that the owner has tried.
type order struct {
	only   *host // nil: on all nodes
	spares []int // versions that its author cannot have seen
	newest int   // the last version that existed
	news   news  // empty unless it has succeeded
}

func (o *order) concerns(n *host, version int) bool {
	return (o.only == nil || o.only == n) && version <= o.newest && !slices.Contains(o.spares, version)
}

// claimsChecked counts the files that were looked for after healing.
const claimsChecked = "files-checked"

func (m *model) newClaim(n *host, version int, void bool) *claim {
	c := &claim{host: n, version: version, void: void}
	m.claims = append(m.claims, c)
	return c
}

// claim records a file that has just been put on a host. An order that the host has not applied yet
// may still delete it. The caller holds the lock.
func (w *world) claim(n *host, m *model, version int) *claim {
	pending := slices.ContainsFunc(m.orders, func(o *order) bool {
		return o.concerns(n, version) && !w.mustKnow(n, o.news, time.Now())
	})
	n.claims[m] = m.newClaim(n, version, pending)
	return n.claims[m]
}

// order runs a command that deletes a model. It voids the claims in snapshots too, because a node
// that is rolled back may apply the order again.
func (w *world) order(n *host, m *model, only *host, command func() bool) bool {
	o := &order{only: only}
	w.locked(func() {
		o.newest = len(m.digests)
		m.orders = append(m.orders, o)
	})
	ok := command()
	w.locked(func() {
		for version, importer := range m.unseen {
			if importer != n {
				o.spares = append(o.spares, version)
			}
		}
		for _, c := range m.claims {
			c.void = c.void || o.concerns(c.host, c.version)
		}
		// A command that has failed may have deleted the file as well.
		maps.DeleteFunc(m.holders, func(holder *host, _ bool) bool { return o.concerns(holder, m.newest) })
		if ok {
			o.news = w.newsFrom(n)
		}
	})
	return ok
}

// remove is `tandem rm`, of a file that the owner has put on this machine.
func (w *world) remove(n *host, m *model) bool {
	var claimed bool
	w.locked(func() { claimed = n.claims[m] != nil && !n.claims[m].void })
	if !claimed {
		return false
	}
	defer w.beginDemand(false)()
	w.locked(func() { m.busy = true })
	ok := w.order(n, m, n, func() bool {
		r := w.send(n, http.MethodDelete, ownerKey, "/api/delete?local", object{"model": m.Name})
		w.house.Notef("%s removes %s: %v", n.plan.Name, m.Name, r)
		return r.stored()
	})
	w.locked(func() {
		m.busy = false
		m.changed = time.Now()
		m.doubtful = m.doubtful || len(m.holders) == 0
	})
	return ok
}

// importFile gives a machine a new version of a model that no registry has.
func (w *world) importFile(n *host, m *model) {
	var busy bool
	w.locked(func() { busy = m.busy })
	if busy || n.Node == nil || n.Running() && !w.responsive(n) {
		return
	}
	file := w.newVersion(m)
	if err := n.Import(m.Name, file); err != nil { // the name may be taken by a file from elsewhere
		w.house.Notef("%s cannot import %s: %v", n.plan.Name, m.Name, err)
		return
	}
	w.locked(func() {
		version := len(m.digests)
		if n.isolated() {
			m.unseen[version] = n
		}
		w.claim(n, m, version)
		m.revive(n, version)
		m.doubtful = version > 1 // clocks decide between files of different origins
	})
	w.record(Import)
}

// newVersion makes the next file of a model.
func (w *world) newVersion(m *model) []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	file, err := m.file(len(m.digests) + 1)
	if err != nil {
		w.t.Error(err)
	}
	m.digests = append(m.digests, fmt.Sprintf("%x", sha256.Sum256(file)))
	return file
}

// revive makes the file on one host the one that a name means.
func (m *model) revive(n *host, version int) {
	m.deleted = false
	m.newest = version
	m.holders = map[*host]bool{n: true}
	m.changed = time.Now()
	m.news = news{n: time.Now()}
}

// isolated reports whether no other node can hear anything from a host. The caller holds the lock.
func (n *host) isolated() bool { return n.troubles[Shutdown] || n.unplugged }

// expose notes that others may have seen the files of a host. The caller holds the lock.
func (w *world) expose(n *host) {
	for _, m := range w.models {
		for version, importer := range m.unseen {
			if importer == n {
				delete(m.unseen, version)
			}
		}
	}
}

// rewind brings a model into line with the files of a host whose disk was replaced.
func (m *model) rewind(n *host) {
	c := n.claims[m]
	delete(m.holders, n)
	if c != nil && !c.void && c.version == m.newest && !m.deleted {
		m.holders[n] = true
	}
	if !m.deleted {
		m.doubtful = m.doubtful || len(m.holders) == 0 // the newest file may be lost
		return
	}
	forgotten := m.newest > 0 && len(m.news) == 0
	restored := m.storedOn(n) > 0 // it stays if a peer knows that this node has applied the deletion
	m.doubtful = m.doubtful || forgotten || restored
}

// restoreClaims follows a restore of the directory "models" alone. The caller holds the lock.
func (w *world) restoreClaims(n *host, from *disk) {
	w.rewound = time.Now()
	clear(n.claims)
	for _, m := range w.models {
		stored := m.storedOn(n)
		old := from.claims[m]
		stays := old != nil && old.version == stored && !w.claim(n, m, stored).void
		switch {
		case m.deleted && stays:
			m.revive(n, stored)
		default:
			m.rewind(n)
		}
	}
}

// checkClaims looks for the owner's files on the disks, after healing.
func (w *world) checkClaims() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		for m, c := range n.claims {
			if c.void {
				continue
			}
			w.result.Counts[claimsChecked]++
			if !m.keptOn(n, c.version) {
				w.violateLocked(ModelStays, "%s no longer has version %d of %s", n.plan.Name, c.version, m.Name)
			}
		}
	}
}

// keptOn reports whether a host has a version, or what has replaced it. A replaced file that no
// registry has must be in the trash.
func (m *model) keptOn(n *host, version int) bool {
	if !m.Imported {
		return m.storedOn(n) >= version
	}
	return m.isStored(n, version) || m.storedOn(n) > 0 && m.inTrash(n, version)
}

func (m *model) isStored(n *host, version int) bool { return m.isNamedIn(n, "manifests", version) }

func (m *model) inTrash(n *host, version int) bool { return m.isNamedIn(n, "trash", version) }

// isNamedIn reports whether a host has the file of a version, and a manifest for it in a directory
// of its store. A file stays among the blobs while it is in the trash.
func (m *model) isNamedIn(n *host, dir string, version int) bool {
	store := filepath.Join(n.DataDir(), "models")
	digest := m.digests[version-1]
	if _, err := os.Stat(filepath.Join(store, "blobs", "sha256-"+digest)); err != nil {
		return false
	}
	entries, _ := os.ReadDir(filepath.Join(store, dir)) // what cannot be read does not count
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		manifest, _ := os.ReadFile(filepath.Join(store, dir, e.Name()))
		return strings.Contains(string(manifest), digest)
	})
}

// claimed reports whether some machine must have a file of a model. The caller holds the lock.
func (w *world) claimed(m *model) bool {
	return slices.ContainsFunc(w.nodes, func(n *host) bool { return n.claims[m] != nil && !n.claims[m].void })
}
