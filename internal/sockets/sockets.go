// Package sockets is where gossip, peer links, the API and upstream clients get their sockets:
// from the operating system, or in tests from package memnet.
package sockets

import (
	"context"
	"net"
)

// Network opens sockets. Its methods behave like their namesakes in package net.
type Network interface {
	ListenTCP(network string, at *net.TCPAddr) (net.Listener, error)
	ListenUDP(network string, at *net.UDPAddr) (net.PacketConn, error)
	// DialTCP connects to host:port with the options of a dialer.
	DialTCP(ctx context.Context, d *net.Dialer, to string) (net.Conn, error)
}

// OrSystem returns n, or the operating system's network if n is nil.
func OrSystem(n Network) Network {
	if n == nil {
		return system{}
	}
	return n
}

// Listen is net.Listen for TCP.
func Listen(n Network, address string) (net.Listener, error) {
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	return OrSystem(n).ListenTCP("tcp", at)
}

// DialContext returns the DialContext of an http.Transport.
func DialContext(n Network, d *net.Dialer) func(ctx context.Context, network, to string) (net.Conn, error) {
	return func(ctx context.Context, _, to string) (net.Conn, error) { return OrSystem(n).DialTCP(ctx, d, to) }
}

type system struct{}

func (system) ListenTCP(network string, at *net.TCPAddr) (net.Listener, error) {
	l, err := net.ListenTCP(network, at)
	if err != nil {
		return nil, err
	}
	return l, nil
}

// ListenUDP returns a *net.UDPConn, which quic-go needs for batched I/O and segmentation offload.
func (system) ListenUDP(network string, at *net.UDPAddr) (net.PacketConn, error) {
	c, err := net.ListenUDP(network, at)
	if err != nil {
		return nil, err
	}
	return c, nil
}

func (system) DialTCP(ctx context.Context, d *net.Dialer, to string) (net.Conn, error) {
	return d.DialContext(ctx, "tcp", to)
}
