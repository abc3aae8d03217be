package memnet

import (
	"errors"
	"net"
	"net/netip"

	"tandem/internal/platform"
)

var (
	errKilled    = errors.New("the process was killed")
	errReset     = errors.New("connection reset by peer")
	errKeepAlive = errors.New("connection timed out")
)

// Process owns sockets on a host.
type Process struct {
	host   *Host
	killed bool
}

// NewProcess returns a process without sockets.
func (h *Host) NewProcess() *Process { return &Process{host: h} }

// Loopback returns a process on a new network whose only host is 127.0.0.1.
func Loopback() *Process {
	return new(Network).AddHost(netip.AddrFrom4([4]byte{127, 0, 0, 1}), Link{}).NewProcess()
}

// Kill frees the ports of the process and resets its connections, as the kernel does after
// SIGKILL. Its goroutines run on, but nothing that they send arrives, and nothing reaches them.
func (p *Process) Kill() {
	h := p.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	p.killed = true
	for port, l := range h.listeners {
		if l.owner == p {
			delete(h.listeners, port)
		}
	}
	for port, c := range h.packets {
		if c.owner == p {
			delete(h.packets, port)
		}
	}
	for c := range h.conns {
		if c.owner == p {
			c.broken, c.reset = errKilled, true
			c.notify()
		}
	}
	h.thawed.broadcast()
}

// bind chooses the address of a new socket.
func (p *Process) bind(network string, at netip.AddrPort, taken func(port uint16) bool) (netip.AddrPort, error) {
	addr, port := at.Addr().Unmap(), at.Port()
	foreign := addr.IsValid() && !addr.IsUnspecified() && addr != p.host.addr
	var err error
	switch {
	case p.killed:
		err = errKilled
	case foreign:
		err = platform.ErrAddressUnavailable
	case port == 0:
		port = p.host.freePort()
	case taken(port):
		err = platform.ErrAddressInUse
	}
	if err != nil {
		return at, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return netip.AddrPortFrom(p.host.addr, port), nil
}
