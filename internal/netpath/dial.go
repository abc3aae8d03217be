package netpath

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"tandem/cluster/member"
)

// connID names a connection among those that one peer has opened.
type connID [16]byte

type connKey struct {
	peer member.ID
	id   connID
}

// Dial opens a connection that follows the chosen path. Like TCP it is not encrypted, so the caller
// runs TLS on it. Both ends must keep reading, because acknowledgements arrive with the data.
func (ps *Paths) Dial(ctx context.Context, id member.ID) (net.Conn, error) {
	key := connKey{peer: id}
	rand.Read(key.id[:])
	socket, at, err := ps.dialSocket(ctx, key, requestOpen)
	if err != nil {
		return nil, err
	}
	c := newConn(ps.ctx, socket)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !ps.goLocked(c.run) {
		return nil, net.ErrClosed
	}
	ps.goLocked(func() { ps.steer(c, key, at) })
	return c, nil
}

// dialSocket gets a socket for a connection on the chosen path, or else on the primary one.
func (ps *Paths) dialSocket(ctx context.Context, key connKey, kind byte) (net.Conn, netip.AddrPort, error) {
	if chosen := ps.State(key.peer).Chosen; chosen.IsValid() {
		ctx, cancel := context.WithTimeout(ctx, pingTimeout)
		defer cancel()
		if socket, err := ps.dialSocketAt(ctx, key, kind, chosen); err == nil {
			return socket, chosen, nil
		}
	}
	socket, err := ps.dialSocketAt(ctx, key, kind, netip.AddrPort{})
	return socket, netip.AddrPort{}, err
}

func (ps *Paths) dialSocketAt(ctx context.Context, key connKey, kind byte, addr netip.AddrPort) (net.Conn, error) {
	secured, err := ps.request(ctx, key.peer, addr, kind, key.id)
	if err != nil {
		return nil, err
	}
	socket := secured.NetConn()
	if _, err := socket.Write([]byte{accepted}); err != nil { // see leaveTLS
		socket.Close()
		return nil, err
	}
	return socket, nil
}

// steer gives a dialled connection a new socket when another path is chosen, or its socket breaks.
func (ps *Paths) steer(c *conn, key connKey, at netip.AddrPort) {
	var failed netip.AddrPort // a chosen path that gave no socket
	for c.ctx.Err() == nil {
		state, current := ps.State(key.peer), c.current()
		var due <-chan time.Time
		switch {
		case state.Chosen == at:
		case state.Chosen == failed && failed.IsValid():
			due = time.After(retryBusy)
		default:
			due = time.After(0)
		}
		select {
		case <-state.Changed:
			continue
		case <-due:
		case <-current.ctx.Done():
		}
		socket, reached, err := ps.dialSocket(c.ctx, key, requestResume)
		if err != nil { // not even the primary path works, or the peer has closed its end
			c.cancel(errors.Join(context.Cause(current.ctx), err))
			return
		}
		c.attach(socket)
		at, failed = reached, netip.AddrPort{}
		if reached != state.Chosen {
			failed = state.Chosen
		}
	}
}

// serveOpen returns when the new connection has ended.
func (ps *Paths) serveOpen(key connKey, secured *tls.Conn, socket net.Conn, open func(net.Conn)) error {
	if err := leaveTLS(secured, socket); err != nil {
		return err
	}
	c := newConn(ps.ctx, socket)
	ps.mu.Lock()
	ps.accepted[key] = c
	ps.mu.Unlock()
	open(c)
	c.run()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.accepted[key] == c {
		delete(ps.accepted, key)
	}
	return nil
}

func (ps *Paths) serveResume(key connKey, secured *tls.Conn, socket net.Conn) error {
	ps.mu.Lock()
	c := ps.accepted[key]
	ps.mu.Unlock()
	if c == nil {
		return net.ErrClosed
	}
	if err := leaveTLS(secured, socket); err != nil {
		return err
	}
	c.attach(socket)
	return nil
}

// leaveTLS accepts a request, and waits for the dialler's first byte outside TLS. TLS reads ahead,
// so it would swallow a frame that was sent any earlier.
func leaveTLS(secured *tls.Conn, socket net.Conn) error {
	if _, err := secured.Write([]byte{accepted}); err != nil {
		return err
	}
	_, err := io.ReadFull(socket, make([]byte, 1))
	return err
}
