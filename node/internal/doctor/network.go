package doctor

import (
	"fmt"
	"slices"

	"tandem/internal/netpath"
	"tandem/node/internal/admin"
)

// network names the network that the running node uses for data with a peer. It reports whether
// that is a faster one than that of the peer's advertised address.
func (d *doctor) network(id, peer string) (faster bool) {
	if d.Running == nil {
		return false
	}
	links := d.Running.Cluster.Links
	i := slices.IndexFunc(links, func(l admin.PeerLink) bool { return l.ID == id && l.Transport != "" && l.Network != "" })
	if i < 0 {
		return false
	}
	const name = "network"
	paths := links[i].Paths
	d.ok(name, "data for %s takes %s", peer, netpath.InWords(links[i].Network, paths))
	for _, p := range paths {
		if p.Problem != "" {
			d.warn(name, fmt.Sprintf("if that network connects the two, check its cable and MTU, and allow TCP port %s on it", portOf(p.Addr)),
				"%s also has an address in %s, which does not work: %s", peer, p.Network, p.Problem)
		}
	}
	return len(paths) > 0 && !paths[0].Used
}
