package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Times of the look at this node's own address in paces.
const (
	addressEach  = 10
	addressLooks = 2  // in a row that must miss it: networks are set up in steps
	addressAgain = 12 // looks to leave out after one that found nothing better
)

// addressLoop changes over to another address when this machine has lost the one that
// others are told: its lease ran out, it is in another network, or it was started before
// there was any. It changes back once there is a better one again, as when a cable was
// pulled and only a VPN was left. One that was given is left to nameLoop.
func (c *Cluster) addressLoop() {
	if c.cfg.Advertise != "" || !c.transport.local.Addr().IsUnspecified() {
		return
	}
	tick := time.NewTicker(addressEach * c.cfg.Pace)
	defer tick.Stop()
	makeshift := c.startedEarly
	for missed := 0; ; {
		select {
		case <-c.ctx.Done():
			return
		case <-tick.C:
		}
		switch known := c.transport.known(); {
		case missed < 0:
			missed++
		case !c.surroundings().lost(known.Addr(), makeshift):
			missed = 0
		case missed+1 < addressLooks:
			missed++
		default:
			ctx, cancel := context.WithTimeout(c.ctx, startWithin)
			to, err := c.ownAddress(ctx)
			cancel()
			if missed = 0; err != nil || to == known {
				missed = -addressAgain
				continue
			}
			c.move(known, to)
			makeshift = true
		}
	}
}

// nameLoop follows an advertised name to its new address. It resolves the name every minute,
// and more often at the start and after a node has failed.
func (c *Cluster) nameLoop() {
	name, err := parseTarget("advertised address", c.cfg.Advertise, 0)
	if err != nil || !name.isName() {
		return
	}
	name.Port = c.transport.known().Port()
	for pause := addressEach; ; {
		select {
		case <-c.ctx.Done():
			return
		case <-c.failed:
			pause = addressEach
		case <-time.After(time.Duration(pause) * c.cfg.Pace):
			pause = min(2*pause, askAgain)
		}
		known := c.transport.known()
		addrs, err := name.resolve(c.ctx, c.cfg.network.resolver())
		to, usable := successor(known, addrs, c.transport.reaches)
		if err == nil && !usable {
			err = fmt.Errorf("%s resolves to %v, which other nodes cannot use", name.Host, addrs)
		}
		if err != nil && c.ctx.Err() == nil {
			c.problems.set("name", fmt.Sprintf("--advertise: %v; this node stays at %s", err, known.Addr()))
			continue
		}
		c.problems.clear("name")
		if usable && to != known {
			c.move(known, to)
		}
	}
}

// successor picks the address to advertise among those of a name: the known one while it is
// listed, else the first usable one, preferably IPv4. Resolvers answer with loopback or 0.0.0.0
// while a VPN is down or a name is blocked.
func successor(known netip.AddrPort, addrs []netip.AddrPort, reaches func(netip.Addr) bool) (best netip.AddrPort, ok bool) {
	if slices.Contains(addrs, known) {
		return known, true
	}
	for _, at := range addrs {
		a := at.Addr()
		usable := a.IsGlobalUnicast() && a.Zone() == "" || a.IsLoopback() && known.Addr().IsLoopback()
		if usable && reaches(a) && (!ok || a.Is4() && !best.Addr().Is4()) {
			best, ok = at, true
		}
	}
	return best, ok
}

// move begins gossip anew under another address. For the others this node is then one
// that was started again elsewhere; memberlist cannot change an address while it runs.
func (c *Cluster) move(from, to netip.AddrPort) {
	c.moving.Lock()
	defer c.moving.Unlock()
	if c.stopped() {
		return
	}
	c.newRun()
	// The old address of a name may still be forwarded here.
	if _, held := c.surroundings().find(from.Addr()); held || c.cfg.Advertise != "" {
		c.giveUpAddress()
	}
	if err := c.list().Shutdown(); err != nil {
		c.log.Debug("gossip: the old address is given up", "error", err)
	}
	for _, e := range c.table.present() { // until they are joined again
		c.table.gone(e)
	}
	c.transport.told.Store(&to)
	c.mu.Lock()
	peers := slices.Clone(c.self.Peer)
	for i, p := range peers {
		if host, port, err := net.SplitHostPort(p); err == nil && host == from.Addr().String() {
			peers[i] = net.JoinHostPort(to.Addr().String(), port)
		}
	}
	c.self.Peer = peers
	c.mu.Unlock()
	if err := c.gossip(); err != nil {
		c.transport.told.Store(&from) // the next look tries again
		c.problems.set("address", fmt.Sprintf("this machine's address is now %s, which cannot be advertised: %v", to, err))
		return
	}
	if c.mdns != nil {
		c.mdns.close()
	}
	c.mdns = c.announce()
	c.log.Info("cluster: this machine's address changed", "before", from.String(), "now", to.String())
	c.changes.add(c.Self())
	poke(c.wake)
}

// giveUpAddress has gossip end at an address where this node still answers: the others
// would else go on to find it there, and not take it at another one. They are told over
// TCP, each, since UDP may be blocked.
func (c *Cluster) giveUpAddress() {
	if err := c.list().Leave(c.cfg.Pace); err != nil {
		c.log.Debug("gossip: the old address is given up over TCP only", "error", err)
	}
	var wg sync.WaitGroup
	for _, e := range c.table.present() {
		wg.Go(func() {
			if _, err := c.list().Join([]string{string(e.m.ID) + "/" + e.gossip.String()}); err != nil {
				c.log.Debug("gossip: a node was not notified of the address change", "node", e.m.Name, "error", err)
			}
		})
	}
	wg.Wait()
}
