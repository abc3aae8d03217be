package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"tandem/internal/sockets"
)

// This file chooses the one address that a node advertises in gossip, which all members must reach.
// Data can take the node's other addresses too; see package netpath.

// localAddr is an address of this machine as a value, so that the choice among them can be tested.
type localAddr struct {
	netip.Prefix
	Interface string
	Flags     net.Flags
	Default   bool // the default route leaves from it
}

// How likely other machines are to reach an address, best first.
const (
	rankLAN     = iota // it has the router, or all known peers
	rankOther          // a direct cable, a second card, or a LAN without a router
	rankTunnel         // not every machine is in a VPN
	rankInside         // this machine is the subnet's gateway, as for containers and guests
	rankNowhere        // loopback
)

func (a localAddr) rank(peers []netip.Addr) int {
	switch {
	case a.Flags&net.FlagLoopback != 0:
		return rankNowhere
	case a.Flags&(net.FlagBroadcast|net.FlagPointToPoint) != net.FlagBroadcast:
		return rankTunnel
	case a.Default || a.hasAll(peers):
		return rankLAN
	case a.IsSingleIP() || a.Addr() == a.Masked().Addr().Next():
		return rankInside
	}
	return rankOther
}

// hasAll reports whether there are peers, and all are in the address's subnet.
func (a localAddr) hasAll(peers []netip.Addr) bool {
	return len(peers) > 0 && !slices.ContainsFunc(peers, func(p netip.Addr) bool { return !a.Contains(p) })
}

// surroundings is what the choice depends on.
type surroundings struct {
	local []localAddr
	peers []netip.Addr // where other nodes were last seen
	only4 bool         // a socket bound to 0.0.0.0 does not hear IPv6
}

func (s surroundings) find(addr netip.Addr) (localAddr, bool) {
	i := slices.IndexFunc(s.local, func(a localAddr) bool { return a.Addr() == addr })
	if i < 0 {
		return localAddr{}, false
	}
	return s.local[i], true
}

func (s surroundings) has(addr netip.Addr) bool {
	_, found := s.find(addr)
	return found
}

// orInterface replaces the error of a failed look-up if the name is that of an interface.
func (s surroundings) orInterface(name string, err error) error {
	for _, a := range s.local {
		if strings.EqualFold(a.Interface, name) && s.usable(a) {
			return &AddressError{What: "advertised address", Text: name, Why: fmt.Sprintf("is a network interface; give its address, %s, or none for an automatic choice", a.Addr())}
		}
	}
	return err
}

func (s surroundings) usable(a localAddr) bool {
	ip := a.Addr()
	return !ip.IsLinkLocalUnicast() && !ip.IsMulticast() && !ip.IsUnspecified() && (ip.Is4() || !s.only4)
}

// best goes by rank, then prefers IPv4 on the default route.
func (s surroundings) best() (best localAddr, ok bool) {
	order := func(a localAddr) []int {
		route := 1
		if a.Default {
			route = 0
		}
		return []int{a.rank(s.peers), route, a.Addr().BitLen()}
	}
	for _, a := range s.local {
		if s.usable(a) && (!ok || slices.Compare(order(a), order(best)) < 0) {
			best, ok = a, true
		}
	}
	return best, ok
}

// choose returns toJoin, the address that leads to the node to join, if there is one. But a node that
// has joined over a direct cable belongs on the LAN once it knows that all its peers are there.
func (s surroundings) choose(toJoin netip.Addr) (netip.Addr, bool) {
	best, ok := s.best()
	joined, found := s.find(toJoin)
	if found && s.usable(joined) && joined.rank(s.peers) != rankNowhere && !s.apart(joined, best) {
		return toJoin, true
	}
	return best.Addr(), ok
}

// apart reports whether all peers are on the LAN of best, and an address is not.
func (s surroundings) apart(a, best localAddr) bool {
	return best.rank(nil) == rankLAN && best.hasAll(s.peers) && !best.Contains(a.Addr())
}

// incomplete reports whether the LAN's address may still come. VPNs, cables with fixed addresses
// and IPv6 are often there before DHCP has answered.
func (s surroundings) incomplete() bool {
	best, _ := s.best()
	return best.rank(nil) != rankLAN || best.Addr().Is6()
}

// lost reports whether the advertised address is gone, or out of the peers' reach. A makeshift,
// which was taken for want of a better one, is given up for any better one.
func (s surroundings) lost(known netip.Addr, makeshift bool) bool {
	best, ok := s.best()
	current, found := s.find(known)
	if !ok || !found {
		return ok
	}
	was, could := current.rank(s.peers), best.rank(s.peers)
	switch {
	case s.apart(current, best):
		return true
	case was == could:
		gainsRouter := best.Default && !current.Default && !best.Contains(known)
		return makeshift && (gainsRouter || known.Is6() && best.Addr().Is4())
	}
	return (makeshift || was >= rankInside) && could < was
}

// localAddrs lists the addresses of the interfaces that are up.
func localAddrs() []localAddr {
	var defaults []netip.Addr
	for _, b := range beyond {
		if source, ok := sockets.SourceTo(b); ok {
			defaults = append(defaults, source)
		}
	}
	var all []localAddr
	for _, i := range sockets.Interfaces(nil) {
		for _, p := range i.Addrs {
			all = append(all, localAddr{p, i.Name, i.Flags, slices.Contains(defaults, p.Addr())})
		}
	}
	return all
}

func (c *Cluster) surroundings() surroundings {
	list := c.cfg.network.localAddrs
	if list == nil {
		list = localAddrs
	}
	s := surroundings{local: list(), only4: c.transport.local.Addr().Is4()}
	for _, at := range c.memory.addresses() {
		if _, own := s.find(at.Addr()); !own { // a node on this machine says nothing about the network
			s.peers = append(s.peers, at.Addr())
		}
	}
	return s
}

// Addresses of documentation: they follow the default route and belong to nobody.
var beyond = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.255:9"), netip.MustParseAddrPort("[2001:db8::1]:9")}

// ownAddress is the gossip address to advertise now.
func (c *Cluster) ownAddress(ctx context.Context) (netip.AddrPort, error) {
	at, err := advertised(ctx, c.cfg.network.resolver(), c.cfg.Advertise, c.transport.local, c.targets, c.surroundings)
	return netip.AddrPortFrom(at.Addr(), cmp.Or(c.cfg.AdvertisePort, at.Port())), err
}

// advertised is the address that others are told: what was given, or where the node is
// bound, or the best of its interfaces.
func advertised(ctx context.Context, r resolver, given string, bound netip.AddrPort, join []target, around func() surroundings) (netip.AddrPort, error) {
	if given != "" {
		t, err := parseTarget("advertised address", given, bound.Port())
		if err != nil {
			return netip.AddrPort{}, err
		}
		if t.Port == 0 {
			t.Port = bound.Port()
		}
		addr, err := t.fixed(ctx, r, "advertised address")
		if err != nil {
			return addr, around().orInterface(t.Host, err)
		}
		if addr.Addr().IsUnspecified() {
			return addr, &AddressError{What: "advertised address", Text: given, Why: "is a wildcard; other nodes need a specific address"}
		}
		// Owners give the port that they know. On another machine's address, it could be forwarded to gossip's.
		if addr.Port() == apiPort && around().has(addr.Addr()) {
			return netip.AddrPortFrom(addr.Addr(), bound.Port()), nil
		}
		return addr, nil
	}
	if !bound.Addr().IsUnspecified() {
		return bound, nil
	}
	var toJoin netip.Addr
	for _, t := range join {
		addrs, _ := t.resolve(ctx, r)
		for _, a := range addrs {
			if source, ok := sockets.SourceTo(a); ok && !toJoin.IsValid() {
				toJoin = source
			}
		}
		if toJoin.IsValid() {
			break
		}
	}
	addr, ok := around().choose(toJoin)
	if !ok {
		return netip.AddrPort{}, errors.New("this machine has no address to advertise; set one with --advertise")
	}
	return netip.AddrPortFrom(addr, bound.Port()), nil
}
