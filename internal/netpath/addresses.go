package netpath

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/sockets"
)

// Own returns the addresses to report to the peers, or nil for a restricted node. Its regular
// calls are also how a new cable is noticed, so that a node at rest needs no timer for that.
func (ps *Paths) Own() []netip.Addr {
	ps.mu.Lock()
	var stale []member.ID
	if time.Since(ps.listed) >= listInterval {
		ps.local = slices.DeleteFunc(sockets.Interfaces(ps.cfg.Network), func(i sockets.Interface) bool { return i.Flags&net.FlagRunning == 0 })
		ps.listed = time.Now()
		stale = slices.Collect(maps.Keys(ps.peers))
	}
	local := ps.local
	ps.mu.Unlock()
	for _, id := range stale {
		ps.updateCandidates(id)
	}
	if ps.cfg.Restricted {
		return nil
	}
	return reported(local)
}

// SetPeer takes the addresses that a member has reported. Older and restricted nodes report none.
func (ps *Paths) SetPeer(id member.ID, addrs []netip.Addr) {
	if len(addrs) == 0 || ps.cfg.Restricted {
		ps.Forget(id)
		return
	}
	ps.mu.Lock()
	if ps.peers[id] == nil {
		ps.peers[id] = &peer{}
	}
	ps.peers[id].addrs = slices.Clone(addrs[:min(len(addrs), addressesMax)])
	ps.mu.Unlock()
	ps.updateCandidates(id)
}

// Forget drops the paths to a peer until it reports its addresses again. Paths may be nil.
func (ps *Paths) Forget(id member.ID) {
	if ps == nil {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.peers[id]; p != nil {
		ps.setCandidatesLocked(id, p, netip.AddrPort{}, nil)
		delete(ps.peers, id)
	}
}

func (ps *Paths) updateCandidates(id member.ID) {
	primary, ok := ps.primary(id)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.peers[id]; p != nil && ok {
		ps.setCandidatesLocked(id, p, primary, candidates(ps.local, p.addrs, primary))
	}
}

func (ps *Paths) setCandidatesLocked(id member.ID, p *peer, primary netip.AddrPort, wanted []netip.AddrPort) {
	var kept []*path
	for _, c := range p.candidates {
		if slices.Contains(wanted, c.addr) {
			kept = append(kept, c)
		} else {
			c.stop()
		}
	}
	for _, addr := range wanted {
		if slices.ContainsFunc(kept, func(c *path) bool { return c.addr == addr }) {
			continue
		}
		ctx, stop := context.WithCancel(ps.ctx)
		c := &path{addr: addr, weight: separateWeight, stop: stop, retry: make(signal, 1)}
		if _, subnet := subnetOf(ps.local, addr.Addr()); subnet.Contains(primary.Addr()) {
			c.weight = sharedWeight
		}
		kept = append(kept, c)
		ps.goLocked(func() { ps.watch(ctx, id, p, c) })
	}
	if !slices.Equal(kept, p.candidates) {
		p.candidates = kept
		ps.chooseLocked(p)
	}
}

// reported lists the addresses that could be of use to a peer. An interface with IPv4 reports no
// IPv6 addresses, which would lead over the same cable.
func reported(local []sockets.Interface) []netip.Addr {
	var addrs []netip.Addr
	for _, i := range local {
		hasIPv4 := slices.ContainsFunc(i.Addrs, func(p netip.Prefix) bool { return p.Addr().Is4() })
		for _, p := range i.Addrs {
			a := p.Addr()
			if i.Flags&net.FlagLoopback == 0 && (a.Is4() || !hasIPv4 && a.IsGlobalUnicast()) {
				addrs = append(addrs, a)
			}
		}
	}
	return addrs[:min(len(addrs), addressesMax)]
}

// candidates picks the addresses of a peer that are worth a try. One outside this machine's subnets
// would be sent to the router, and one that this machine has too, as with docker0, to itself.
func candidates(local []sockets.Interface, addrs []netip.Addr, primary netip.AddrPort) []netip.AddrPort {
	var picked []netip.AddrPort
	for _, a := range addrs {
		on, subnet := subnetOf(local, a)
		at := netip.AddrPortFrom(a, primary.Port())
		onLink := subnet.IsValid() && on.Flags&net.FlagLoopback == 0
		if onLink && !isOwn(local, a) && at != primary && !slices.Contains(picked, at) {
			picked = append(picked, at)
		}
	}
	return picked[:min(len(picked), candidatesMax)]
}

func isOwn(local []sockets.Interface, a netip.Addr) bool {
	return slices.ContainsFunc(local, func(i sockets.Interface) bool {
		return slices.ContainsFunc(i.Addrs, func(p netip.Prefix) bool { return p.Addr() == a })
	})
}

// subnetOf returns the smallest local subnet that contains an address, or zero values.
func subnetOf(local []sockets.Interface, a netip.Addr) (on sockets.Interface, subnet netip.Prefix) {
	for _, i := range local {
		for _, p := range i.Addrs {
			if p.Contains(a) && p.Bits() > subnet.Bits() {
				on, subnet = i, p.Masked()
			}
		}
	}
	return on, subnet
}

func networkName(local []sockets.Interface, a netip.Addr) string {
	on, subnet := subnetOf(local, a)
	if !subnet.IsValid() {
		return "a route to " + a.String()
	}
	for _, o := range Overlaps(local, sockets.SourceTo) {
		if o.Subnet == subnet {
			on.Name = o.Used
		}
	}
	return fmt.Sprintf("%s on %s", subnet, on.Name)
}
