package netpath

import (
	"net"
	"net/netip"
	"slices"

	"tandem/internal/sockets"
)

// Overlap is an IPv4 subnet that several interfaces of this machine have. All of it is routed
// through one of them, whichever address is dialled.
type Overlap struct {
	Subnet netip.Prefix
	Used   string
	Unused []string
}

// Overlaps examines the interfaces that have a carrier. sourceTo is sockets.SourceTo.
func Overlaps(local []sockets.Interface, sourceTo func(netip.AddrPort) (netip.Addr, bool)) (all []Overlap) {
	var subnets []netip.Prefix
	names := map[netip.Prefix][]string{}
	owners := map[netip.Addr]string{}
	for _, i := range local {
		for _, p := range i.Addrs {
			subnet := p.Masked()
			owners[p.Addr()] = i.Name
			if i.Flags&net.FlagRunning == 0 || !p.Addr().Is4() || slices.Contains(names[subnet], i.Name) {
				continue
			}
			names[subnet] = append(names[subnet], i.Name)
			if len(names[subnet]) == 2 {
				subnets = append(subnets, subnet)
			}
		}
	}
	for _, subnet := range subnets {
		// The route to one of this machine's own addresses would be loopback.
		neighbour := subnet.Addr().Next()
		for owners[neighbour] != "" {
			neighbour = neighbour.Next()
		}
		source, _ := sourceTo(netip.AddrPortFrom(neighbour, 1)) // without a route, no interface is found
		if used := slices.Index(names[subnet], owners[source]); used >= 0 {
			all = append(all, Overlap{Subnet: subnet, Used: owners[source], Unused: slices.Delete(names[subnet], used, used+1)})
		}
	}
	return all
}
