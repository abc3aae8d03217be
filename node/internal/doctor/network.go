package doctor

import (
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/netpath"
	"tandem/internal/sockets"
	"tandem/node/internal/admin"
)

const (
	networkCheck = "network"
	// flappingDrops is more failures than replugging a cable causes.
	flappingDrops      = 3
	selfAssignedRemedy = "give the two ends of each cable fixed addresses in a subnet of their own, such as 10.0.1.1/24 and 10.0.1.2/24"
)

// subnets checks for interfaces of this machine that share a subnet.
func (d *doctor) subnets() {
	d.sharedSubnets(os.DirFS("/sys/class/net"), netpath.Overlaps(sockets.Interfaces(nil), sockets.SourceTo))
}

// sharedSubnets warns of interfaces that carry nothing, unless they are known to be the slower ones.
// Only Linux has sysfs; the other systems rank their interfaces themselves.
func (d *doctor) sharedSubnets(sysfs fs.FS, overlaps []netpath.Overlap) {
	if _, err := fs.Stat(sysfs, "."); err != nil {
		return
	}
	for _, o := range overlaps {
		// Some DHCP clients give an address to the link of each container.
		unused := slices.DeleteFunc(o.Unused, func(name string) bool { return strings.HasPrefix(name, "veth") })
		if o.Subnet.Addr().IsLinkLocalUnicast() && len(unused) > 0 {
			d.severalSelfAssigned = true
			d.warn(networkCheck, selfAssignedRemedy, "several cables have self-assigned addresses: Linux sends all of %s through %s, so %s cannot be used",
				o.Subnet, o.Used, strings.Join(unused, " and "))
			continue
		}
		for _, name := range unused {
			if isSlower(sysfs, name, o.Used) {
				continue
			}
			remedy := fmt.Sprintf("if %[1]s is faster, disconnect %[2]s, or give the fast card of each machine an address in a subnet of their own, such as `sudo ip addr add 10.0.0.1/24 dev %[1]s`", name, o.Used)
			d.warn(networkCheck, remedy, "%s and %s are both in %s: Linux sends to it only through %[1]s, whichever address is dialled", o.Used, name, o.Subnet)
		}
	}
}

// isSlower reports whether one interface is known to be slower than another.
func isSlower(sysfs fs.FS, one, other string) bool {
	isWiFi := func(name string) bool {
		_, err := fs.Stat(sysfs, name+"/phy80211")
		return err == nil
	}
	megabits := func(name string) int {
		text, _ := fs.ReadFile(sysfs, name+"/speed") // unknown: missing, or -1
		speed, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		return speed
	}
	return isWiFi(one) && !isWiFi(other) || megabits(one) > 0 && megabits(one) < megabits(other)
}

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
	paths := links[i].Paths
	d.ok(networkCheck, "data for %s takes %s", peer, netpath.InWords(links[i].Network, paths))

	// All self-assigned addresses are in one subnet, so the node also tries those of other machines' cables.
	cableIsExplained := d.severalSelfAssigned || slices.ContainsFunc(links, func(l admin.PeerLink) bool { return selfAssignedOf(l.Paths).works })
	if theirs := selfAssignedOf(paths); theirs.count > 1 && !cableIsExplained {
		d.warn(networkCheck, selfAssignedRemedy, "%s has several cables with self-assigned addresses, and none works from here: Linux uses only one such cable", peer)
	}
	cableIsExplained = cableIsExplained || slices.ContainsFunc(links, func(l admin.PeerLink) bool { return selfAssignedOf(l.Paths).count > 1 })
	for _, p := range paths {
		switch {
		case p.Drops >= flappingDrops:
			d.warn(networkCheck, "check or replace its cable, and turn off power saving on its cards",
				"%s to %s has failed %d times in a row within a minute of its return, so it is tried ever more rarely", p.Network, peer, p.Drops)
		case p.Problem != "" && !(isSelfAssigned(p) && cableIsExplained):
			d.warn(networkCheck, fmt.Sprintf("if that network connects the two, check its cable and MTU, and allow TCP port %s on it", portOf(p.Addr)),
				"%s also has an address in %s, which does not work: %s", peer, p.Network, p.Problem)
		}
	}
	return len(paths) > 0 && !paths[0].Used
}

// selfAssigned sums up the paths to one peer that are in 169.254.0.0/16.
type selfAssigned struct {
	count int
	works bool // any of them
}

func selfAssignedOf(paths []netpath.Status) (s selfAssigned) {
	for _, p := range paths {
		if isSelfAssigned(p) {
			s.count++
			s.works = s.works || p.Problem == ""
		}
	}
	return s
}

func isSelfAssigned(p netpath.Status) bool {
	at, err := netip.ParseAddrPort(p.Addr)
	return err == nil && at.Addr().IsLinkLocalUnicast()
}
