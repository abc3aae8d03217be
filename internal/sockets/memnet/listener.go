package memnet

import (
	"context"
	"net"
	"net/netip"
	"time"

	"tandem/internal/platform"
)

const (
	synInterval  = time.Second       // between attempts to connect
	connectLimit = 127 * time.Second // Linux gives up after it
)

type listener struct {
	owner   *Process
	local   netip.AddrPort
	anyAddr bool
	backlog []*conn
	closed  bool
	changed signal
}

// ListenTCP implements sockets.Network.
func (p *Process) ListenTCP(network string, at *net.TCPAddr) (net.Listener, error) {
	h := p.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	local, err := p.bind(network, at.AddrPort(), func(port uint16) bool { return h.listeners[port] != nil })
	if err != nil {
		return nil, err
	}
	l := &listener{owner: p, local: local, anyAddr: at.IP == nil || at.IP.IsUnspecified()}
	h.listeners[local.Port()] = l
	return l, nil
}

func (l *listener) Accept() (net.Conn, error) {
	h := l.owner.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for !l.closed {
		if len(l.backlog) > 0 && !h.frozen {
			c := l.backlog[0]
			l.backlog = l.backlog[1:]
			return c, nil
		}
		h.net.wait(&l.changed, nil)
	}
	return nil, &net.OpError{Op: "accept", Net: "tcp", Err: net.ErrClosed}
}

func (l *listener) Close() error {
	h := l.owner.host
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	l.closed = true
	if h.listeners[l.local.Port()] == l {
		delete(h.listeners, l.local.Port())
	}
	for _, c := range l.backlog {
		c.reset = true
		c.closeLocked()
	}
	l.backlog = nil
	l.changed.broadcast()
	return nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.local) }

// DialTCP implements sockets.Network. Of the dialer's options only Timeout counts.
func (p *Process) DialTCP(ctx context.Context, d *net.Dialer, to string) (net.Conn, error) {
	remote, err := netip.ParseAddrPort(to)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Err: "no such host", Name: to, IsNotFound: true}}
	}
	remote = netip.AddrPortFrom(remote.Addr().Unmap(), remote.Port())
	limit := connectLimit
	if d.Timeout > 0 {
		limit = min(limit, d.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := p.connect(ctx, remote)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(remote), Err: err}
	}
	return c, nil
}

func (p *Process) connect(ctx context.Context, remote netip.AddrPort) (*conn, error) {
	h, n := p.host, p.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	var answered time.Time // when the response to the SYN is back
	for {
		from, to := h.route(remote.Addr())
		switch {
		case p.killed:
			return nil, errKilled
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case h.frozen || !from.reaches(to):
			answered = time.Time{}
			n.wait(&h.thawed, ctx.Done(), time.Now().Add(synInterval))
		case answered.IsZero():
			answered = time.Now().Add(2 * from.latency(to))
		case !passed(answered):
			n.wait(&h.thawed, ctx.Done(), answered)
		default:
			l := to.host.listeners[remote.Port()]
			if l == nil || !l.anyAddr && l.local != remote {
				return nil, platform.ErrRefused
			}
			return l.admit(p, from, to), nil
		}
	}
}

// admit makes a connection, and returns the client's end.
func (l *listener) admit(from *Process, out, in *NIC) *conn {
	client := &conn{owner: from, nic: out, local: netip.AddrPortFrom(out.addr, from.host.freePort())}
	server := &conn{owner: l.owner, nic: in, local: netip.AddrPortFrom(in.addr, l.local.Port()), peer: client}
	client.peer = server
	from.host.conns[client] = struct{}{}
	l.owner.host.conns[server] = struct{}{}
	l.backlog = append(l.backlog, server)
	l.changed.broadcast()
	return client
}
