package memnet

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"tandem/internal/sockets"
)

// subnetBits is the prefix length of every address.
const subnetBits = 24

// NIC is a network interface: a host's port on the switch, or its end of a direct cable.
type NIC struct {
	host *Host
	addr netip.Addr
	far  *NIC // the other end of a cable

	link       Link
	unplugged  time.Time // since when
	idleAt     time.Time // when the link has carried all that was sent
	sideIdleAt time.Time
	sent       int64
}

// AddCable connects two hosts directly. A cable carries only TCP, to listeners on all addresses.
func (n *Network) AddCable(hosts [2]*Host, addrs [2]netip.Addr, link Link) [2]*NIC {
	n.mu.Lock()
	defer n.mu.Unlock()
	ends := [2]*NIC{{}, {}}
	for i, h := range hosts {
		*ends[i] = NIC{host: h, addr: addrs[i], far: ends[1-i], link: link, unplugged: time.Now()}
		h.cables = append(h.cables, ends[i])
	}
	return ends
}

// Sent counts the bytes that the interface has sent to other hosts.
func (c *NIC) Sent() int64 {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	return c.sent
}

// route returns both ends of the path to an address. to is nil if no host in reach has it.
func (h *Host) route(addr netip.Addr) (from, to *NIC) {
	for _, c := range h.cables {
		if c.far.addr == addr {
			return c, c.far
		}
	}
	if other := h.net.hosts[addr]; other != nil {
		to = other.NIC
	}
	return h.NIC, to
}

// Interfaces is for sockets.Interfaces. As on Linux, an interface without a carrier keeps its address.
func (p *Process) Interfaces() []sockets.Interface {
	h := p.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	var all []sockets.Interface
	for i, c := range slices.Concat([]*NIC{h.NIC}, h.cables) {
		flags := net.FlagUp | net.FlagBroadcast
		if !c.link.Unplugged && (c.far == nil || !c.far.link.Unplugged) {
			flags |= net.FlagRunning
		}
		all = append(all, sockets.Interface{Name: fmt.Sprint("eth", i), Flags: flags, Addrs: []netip.Prefix{netip.PrefixFrom(c.addr, subnetBits)}})
	}
	return all
}
