package demo

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"tandem/internal/sockets"
)

const (
	// slowRate, in bytes/s, carries the KV of 120 tokens in a second. A slow core reads 5,000.
	slowRate = 2_000_000 / 8
	// ProbeBytes measures a link of that rate in a second. The usual probe would take five.
	ProbeBytes = 256 << 10

	// segmentBytes is how much of a stream occupies the link at a time.
	segmentBytes = 2 << 10
	// backlogMax is the queue beyond which datagrams are dropped. Those of at most urgentBytes, such
	// as gossip and acknowledgements, are counted but always pass.
	backlogMax  = 60 * time.Millisecond
	urgentBytes = 512
)

// SlowNetwork throttles all sockets of a network together, in each direction. It needs no privileges.
func SlowNetwork(fast sockets.Network) sockets.Network {
	return &slowNetwork{fast: sockets.OrSystem(fast)}
}

type slowNetwork struct {
	fast    sockets.Network
	in, out direction
}

// direction is one half of the link.
type direction struct {
	mu   sync.Mutex
	free time.Time // when it has carried all that it has taken
}

// take queues bytes, and returns the backlog with them.
func (d *direction) take(bytes int) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	backlog := max(d.free.Sub(now), 0) + time.Duration(bytes)*time.Second/slowRate
	d.free = now.Add(backlog)
	return backlog
}

// carry waits until a part of a stream has passed. Each stream queues one segment at most.
func (d *direction) carry(bytes int) { <-time.After(d.take(bytes)) }

// admit reports whether a datagram passes.
func (d *direction) admit(bytes int) bool {
	if bytes > urgentBytes && d.take(0) > backlogMax {
		return false
	}
	d.take(bytes)
	return true
}

func (n *slowNetwork) ListenTCP(network string, at *net.TCPAddr) (net.Listener, error) {
	l, err := n.fast.ListenTCP(network, at)
	if err != nil {
		return nil, err
	}
	return &slowListener{l, n}, nil
}

func (n *slowNetwork) ListenUDP(network string, at *net.UDPAddr) (net.PacketConn, error) {
	c, err := n.fast.ListenUDP(network, at)
	if err != nil {
		return nil, err
	}
	return &slowPacketConn{c, n}, nil
}

func (n *slowNetwork) DialTCP(ctx context.Context, d *net.Dialer, to string) (net.Conn, error) {
	c, err := n.fast.DialTCP(ctx, d, to)
	if err != nil {
		return nil, err
	}
	return &slowConn{c, n}, nil
}

type slowListener struct {
	net.Listener
	link *slowNetwork
}

func (l *slowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &slowConn{c, l.link}, nil
}

type slowConn struct {
	net.Conn
	link *slowNetwork
}

func (c *slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), segmentBytes)])
	c.link.in.carry(n)
	return n, err
}

func (c *slowConn) Write(p []byte) (written int, err error) {
	for segment := range slices.Chunk(p, segmentBytes) {
		c.link.out.carry(len(segment))
		n, err := c.Conn.Write(segment)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

type slowPacketConn struct {
	net.PacketConn
	link *slowNetwork
}

func (c *slowPacketConn) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		n, from, err := c.PacketConn.ReadFrom(p)
		if err != nil || c.link.in.admit(n) {
			return n, from, err
		}
	}
}

func (c *slowPacketConn) WriteTo(p []byte, to net.Addr) (int, error) {
	if !c.link.out.admit(len(p)) {
		return len(p), nil
	}
	return c.PacketConn.WriteTo(p, to)
}
