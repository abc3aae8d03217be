package sockets

import (
	"net"
	"net/netip"
)

// Interface is a network interface with its addresses, such as 192.168.1.10/24.
type Interface struct {
	Name  string
	Flags net.Flags
	Addrs []netip.Prefix
}

// Interfaces lists the interfaces that are up, whether or not they have a carrier. A Network
// other than the operating system's has none, unless it has a method of this name.
func Interfaces(n Network) []Interface {
	if lister, ok := OrSystem(n).(interface{ Interfaces() []Interface }); ok {
		return lister.Interfaces()
	}
	return nil
}

func (system) Interfaces() []Interface {
	all, _ := net.Interfaces() // a machine that cannot list them has none to offer
	var up []Interface
	for _, i := range all {
		if i.Flags&net.FlagUp == 0 {
			continue
		}
		found := Interface{Name: i.Name, Flags: i.Flags}
		addrs, _ := i.Addrs() // the interface may just have gone
		for _, a := range addrs {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				found.Addrs = append(found.Addrs, prefix)
			}
		}
		up = append(up, found)
	}
	return up
}

// SourceTo is the address from which this machine would send to another. Nothing is sent.
func SourceTo(to netip.AddrPort) (netip.Addr, bool) {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}, false
	}
	defer conn.Close()
	local, ok := netip.AddrFromSlice(conn.LocalAddr().(*net.UDPAddr).IP)
	return local.Unmap(), ok
}
