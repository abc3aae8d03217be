package netpath

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"tandem/cluster/member"
)

// ALPN marks the TLS connections to the peer port that belong to Serve.
const ALPN = "tandem-path/1"

// The first byte of a request. A connID follows.
const (
	requestProbe  = 1 // samples follow
	requestOpen   = 2 // the socket carries a new connection
	requestResume = 3 // the socket takes over an existing one
)

// accepted is the response to a request; any other is refused by closing the socket.
const accepted = 1

var errAway = errors.New("the peer is away")

// request connects to a peer, verifies its certificate and has it accept a request. A zero address
// stands for the primary path.
func (ps *Paths) request(ctx context.Context, id member.ID, addr netip.AddrPort, kind byte, which connID) (*tls.Conn, error) {
	primary, ok := ps.primary(id)
	if !ok { // a packet could wake a sleeping machine
		return nil, errAway
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	socket, err := ps.cfg.Network.DialTCP(ctx, &net.Dialer{}, cmp.Or(addr, primary).String())
	if err != nil {
		return nil, err
	}
	config := ps.cfg.ClientTLS(id).Clone()
	config.NextProtos = []string{ALPN}
	secured := tls.Client(socket, config)

	stop := context.AfterFunc(ctx, func() { socket.Close() })
	_, err = secured.Write(append([]byte{kind}, which[:]...))
	if err == nil {
		_, err = io.ReadFull(secured, make([]byte, 1))
	}
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		socket.Close()
		return nil, err
	}
	return secured, nil
}

// Serve takes over a socket on which a peer has completed a TLS handshake with ALPN. If the peer
// opens a connection, open gets it; open must not block.
func (ps *Paths) Serve(id member.ID, secured *tls.Conn, socket net.Conn, open func(net.Conn)) {
	serve := func() {
		stop := context.AfterFunc(ps.ctx, func() { socket.Close() })
		defer stop()
		if err := ps.serve(id, secured, socket, open); err != nil {
			socket.Close()
		}
		ps.mu.Lock()
		defer ps.mu.Unlock()
		ps.serving[id]--
		if ps.serving[id] == 0 {
			delete(ps.serving, id)
		}
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.serving[id] < servingMax && ps.goLocked(serve) {
		ps.serving[id]++
		return
	}
	socket.Close()
}

// serve returns nil if a connection has taken the socket.
func (ps *Paths) serve(id member.ID, secured *tls.Conn, socket net.Conn, open func(net.Conn)) error {
	socket.SetDeadline(time.Now().Add(requestTimeout))
	var request [1 + len(connID{})]byte
	if _, err := io.ReadFull(secured, request[:]); err != nil {
		return err
	}
	key := connKey{id, connID(request[1:])}
	switch request[0] {
	case requestProbe:
		ps.retryTowards(id, socket.RemoteAddr())
		return serveSamples(secured)
	case requestOpen:
		return ps.serveOpen(key, secured, socket, open)
	case requestResume:
		return ps.serveResume(key, secured, socket)
	}
	return fmt.Errorf("unknown request %d", request[0])
}

// sample asks for some bytes, and returns how many arrived and how long that took.
func sample(probe net.Conn, bytes int64, deadline time.Time) (int64, time.Duration, error) {
	began := time.Now()
	probe.SetDeadline(deadline)
	_, err := probe.Write(binary.BigEndian.AppendUint32(nil, uint32(bytes)))
	var received int64
	if err == nil {
		received, err = io.CopyN(io.Discard, probe, bytes)
	}
	return received, max(time.Since(began), time.Microsecond), err // the clock of Windows is coarse
}

var zeros [64 << 10]byte

// serveSamples answers until the peer leaves, so it always returns an error.
func serveSamples(probe net.Conn) error {
	_, err := probe.Write([]byte{accepted})
	for err == nil {
		probe.SetDeadline(time.Now().Add(idleTimeout))
		var left uint32
		err = binary.Read(probe, binary.BigEndian, &left)
		if left > sampleBytesMax {
			return fmt.Errorf("a sample of %d bytes; at most %d are allowed", left, sampleBytesMax)
		}
		for left > 0 && err == nil {
			size := min(left, uint32(len(zeros)))
			_, err = probe.Write(zeros[:size])
			left -= size
		}
	}
	return err
}

// closeWith closes a socket when ctx ends or the result is called.
func closeWith(ctx context.Context, socket net.Conn) func() {
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	return func() {
		stop()
		socket.Close()
	}
}
