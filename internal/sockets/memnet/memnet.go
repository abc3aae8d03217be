// Package memnet is an in-memory IP network for tests. Goroutines wait only on channels and
// timers, so it runs under testing/synctest.
//
// A Network has Hosts, each with a Link to a common switch, and perhaps direct cables. A Process
// owns sockets on a host, and implements sockets.Network. Names are not resolved.
package memnet

import (
	"net/netip"
	"sync"
	"time"
)

// firstEphemeral is the lowest port that a socket gets without asking for one.
const firstEphemeral = 32768

// Network is a switch with its hosts. The zero value is ready to use.
type Network struct {
	mu    sync.Mutex // guards all hosts, processes and sockets
	hosts map[netip.Addr]*Host
}

// Link is the connection of a host to the switch.
type Link struct {
	BitsPerSecond float64 // 0: no limit
	Latency       time.Duration
	Unplugged     bool
	DropsUDP      bool // as behind a firewall; TCP passes

	// What a host sends between SidePort and an ephemeral port has a queue and a rate of its own. That
	// lets a small transfer stand for a large one, without slowing other messages.
	SidePort          uint16
	SideBitsPerSecond float64
}

// Host is a machine on the network.
type Host struct {
	*NIC // on the switch
	net  *Network

	cables    []*NIC
	frozen    bool
	listeners map[uint16]*listener
	packets   map[uint16]*packetConn
	conns     map[*conn]struct{}
	lastPort  uint16
	thawed    signal
}

// AddHost connects a new host.
func (n *Network) AddHost(addr netip.Addr, link Link) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hosts == nil {
		n.hosts = map[netip.Addr]*Host{}
	}
	h := &Host{net: n, listeners: map[uint16]*listener{}, packets: map[uint16]*packetConn{}, conns: map[*conn]struct{}{}}
	h.NIC = &NIC{host: h, addr: addr, link: link, unplugged: time.Now()}
	n.hosts[addr] = h
	return h
}

// Addr is the address of the host.
func (h *Host) Addr() netip.Addr { return h.addr }

// SetLink replaces the link. Without a path, packets are lost and TCP waits; a connection that
// has had none for keepAliveLimit is broken.
func (c *NIC) SetLink(link Link) {
	h := c.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for open := range h.conns {
		open.expire()
	}
	if link.Unplugged && !c.link.Unplugged {
		c.unplugged = time.Now()
	}
	c.link = link
	h.notify()
}

// SetFrozen stops or resumes all I/O of the host's processes, as SIGSTOP does. The kernel still
// accepts connections and queues data.
func (h *Host) SetFrozen(frozen bool) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.frozen = frozen
	h.notify()
}

// notify makes everything that waits on the host, or for it, check its condition again.
func (h *Host) notify() {
	h.thawed.broadcast()
	for _, l := range h.listeners {
		l.changed.broadcast()
	}
	for _, p := range h.packets {
		p.changed.broadcast()
	}
	for c := range h.conns {
		c.notify()
	}
}

func (c *NIC) reaches(to *NIC) bool {
	return c == to || to != nil && !c.link.Unplugged && !to.link.Unplugged
}

func (c *NIC) latency(to *NIC) time.Duration {
	if c == to {
		return 0
	}
	return c.link.Latency + to.link.Latency
}

// transmit queues bytes on the link, at the rate of the slower of both links, and returns
// when they arrive.
func (c *NIC) transmit(to *NIC, fromPort, toPort uint16, bytes int) time.Time {
	now := time.Now()
	if c == to {
		return now
	}
	c.sent += int64(bytes)
	idleAt, takes := &c.idleAt, max(c.link.duration(bytes), to.link.duration(bytes))
	if min(fromPort, toPort) == c.link.SidePort && max(fromPort, toPort) >= firstEphemeral {
		idleAt = &c.sideIdleAt
		takes = Link{BitsPerSecond: c.link.SideBitsPerSecond}.duration(bytes)
	}
	if idleAt.Before(now) {
		*idleAt = now
	}
	*idleAt = idleAt.Add(takes)
	return idleAt.Add(c.latency(to))
}

func (l Link) duration(bytes int) time.Duration {
	if l.BitsPerSecond == 0 {
		return 0
	}
	return time.Duration(float64(8*bytes) / l.BitsPerSecond * float64(time.Second))
}

// freePort returns an ephemeral port that is free in TCP and UDP.
func (h *Host) freePort() uint16 {
	const first = firstEphemeral
	for {
		h.lastPort = max(h.lastPort+1, first)
		if h.listeners[h.lastPort] == nil && h.packets[h.lastPort] == nil {
			return h.lastPort
		}
	}
}

// signal is a condition variable with timeouts, on the mutex of the Network.
type signal struct{ waiters chan struct{} }

func (s *signal) broadcast() {
	if s.waiters != nil {
		close(s.waiters)
		s.waiters = nil
	}
}

// wait releases the mutex until a broadcast, the end of cancel, or the earliest of the times that
// are not zero.
func (n *Network) wait(s *signal, cancel <-chan struct{}, times ...time.Time) {
	if s.waiters == nil {
		s.waiters = make(chan struct{})
	}
	changed := s.waiters
	n.mu.Unlock()
	defer n.mu.Lock()
	var earliest time.Time
	for _, t := range times {
		if !t.IsZero() && (earliest.IsZero() || t.Before(earliest)) {
			earliest = t
		}
	}
	var due <-chan time.Time
	if !earliest.IsZero() {
		timer := time.NewTimer(time.Until(earliest))
		defer timer.Stop()
		due = timer.C
	}
	select {
	case <-changed:
	case <-due:
	case <-cancel:
	}
}

// passed reports whether a time is set and has come.
func passed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }
