package memnet

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"time"
)

// queuedPacketsMax bounds what is on its way to a socket or waits there; more is lost.
const queuedPacketsMax = 4096

type packet struct {
	from    netip.AddrPort
	data    []byte
	arrives time.Time
}

type packetConn struct {
	owner    *Process
	local    netip.AddrPort
	queue    []packet // by arrival
	deadline time.Time
	closed   bool
	changed  signal
}

// ListenUDP implements sockets.Network.
func (p *Process) ListenUDP(network string, at *net.UDPAddr) (net.PacketConn, error) {
	h := p.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	local, err := p.bind(network, at.AddrPort(), func(port uint16) bool { return h.packets[port] != nil })
	if err != nil {
		return nil, err
	}
	c := &packetConn{owner: p, local: local}
	h.packets[local.Port()] = c
	return c, nil
}

func (c *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	h := c.owner.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for {
		var next time.Time
		if len(c.queue) > 0 && !h.frozen {
			next = c.queue[0].arrives
		}
		switch {
		case c.closed:
			return 0, nil, &net.OpError{Op: "read", Net: "udp", Err: net.ErrClosed}
		case passed(c.deadline):
			return 0, nil, &net.OpError{Op: "read", Net: "udp", Err: os.ErrDeadlineExceeded}
		case passed(next):
			first := c.queue[0]
			c.queue[0] = packet{}
			c.queue = c.queue[1:]
			return copy(b, first.data), net.UDPAddrFromAddrPort(first.from), nil
		}
		h.net.wait(&c.changed, nil, next, c.deadline)
	}
}

func (c *packetConn) WriteTo(b []byte, addr net.Addr) (int, error) {
	h, at := c.owner.host, addr.(*net.UDPAddr).AddrPort()
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if c.closed {
		return 0, &net.OpError{Op: "write", Net: "udp", Err: net.ErrClosed}
	}
	from, to := h.route(at.Addr().Unmap())
	silent := c.owner.killed || h.frozen || from != h.NIC
	if silent || !h.reaches(to) {
		return len(b), nil
	}
	filtered := from != to && (h.link.DropsUDP || to.link.DropsUDP)
	if receiver := to.host.packets[at.Port()]; receiver != nil && !filtered {
		receiver.enqueue(packet{c.local, slices.Clone(b), h.transmit(to, c.local.Port(), at.Port(), len(b))})
	}
	return len(b), nil
}

func (c *packetConn) enqueue(p packet) {
	if len(c.queue) >= queuedPacketsMax {
		return
	}
	i := len(c.queue)
	for i > 0 && c.queue[i-1].arrives.After(p.arrives) {
		i--
	}
	c.queue = slices.Insert(c.queue, i, p)
	if i == 0 {
		c.changed.broadcast()
	}
}

func (c *packetConn) Close() error {
	h := c.owner.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	c.closed = true
	if h.packets[c.local.Port()] == c {
		delete(h.packets, c.local.Port())
	}
	c.changed.broadcast()
	return nil
}

func (c *packetConn) SetReadDeadline(t time.Time) error {
	n := c.owner.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	c.deadline = t
	c.changed.broadcast()
	return nil
}

func (c *packetConn) LocalAddr() net.Addr              { return net.UDPAddrFromAddrPort(c.local) }
func (c *packetConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *packetConn) SetWriteDeadline(time.Time) error { return nil } // a write never waits
