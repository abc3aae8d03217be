package memnet

import (
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"
)

const (
	// window is how many bytes may be unread before a write waits.
	window = 256 << 10
	// keepAliveLimit is when Go's default keep-alive gives up on a silent peer.
	keepAliveLimit = 150 * time.Second
)

type segment struct {
	data    []byte
	arrives time.Time
}

// conn is one end of a TCP connection.
type conn struct {
	owner *Process
	nic   *NIC
	local netip.AddrPort
	peer  *conn

	inbox  []segment
	unread int
	closed bool
	reset  bool  // the peer gets an error instead of EOF
	broken error // all I/O of this end fails with it

	readDeadline, writeDeadline time.Time
	readable, writable          signal
}

func (c *conn) notify() {
	for _, end := range []*conn{c, c.peer} {
		end.readable.broadcast()
		end.writable.broadcast()
	}
}

// flowing reports whether data and the state of the peer can reach this end's process.
func (c *conn) flowing() bool {
	here, there := c.owner.host, c.peer.owner.host
	return c.nic.reaches(c.peer.nic) && !here.frozen && !there.frozen
}

// expiry is when keep-alive ends the connection; zero while there is a path.
func (c *conn) expiry() time.Time {
	here, there := c.nic, c.peer.nic
	switch {
	case here.reaches(there):
		return time.Time{}
	case here.link.Unplugged:
		return here.unplugged.Add(keepAliveLimit)
	}
	return there.unplugged.Add(keepAliveLimit)
}

func (c *conn) expire() {
	if c.broken == nil && passed(c.expiry()) {
		c.broken, c.peer.broken = errKeepAlive, errKeepAlive
		c.notify()
	}
}

// fault is why an operation with a deadline cannot go on, or nil.
func (c *conn) fault(op string, deadline time.Time) error {
	c.expire()
	var err error
	switch {
	case c.closed:
		err = net.ErrClosed
	case c.broken != nil:
		err = c.broken
	case passed(deadline):
		err = os.ErrDeadlineExceeded
	default:
		return nil
	}
	return &net.OpError{Op: op, Net: "tcp", Addr: c.RemoteAddr(), Err: err}
}

func (c *conn) Read(b []byte) (int, error) {
	n := c.owner.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		if err := c.fault("read", c.readDeadline); err != nil {
			return 0, err
		}
		var next time.Time
		switch {
		case !c.flowing():
		case len(c.inbox) > 0:
			next = c.inbox[0].arrives
		case c.peer.reset:
			return 0, &net.OpError{Op: "read", Net: "tcp", Addr: c.RemoteAddr(), Err: errReset}
		case c.peer.closed:
			return 0, io.EOF
		}
		if passed(next) {
			return c.take(b), nil
		}
		n.wait(&c.readable, nil, next, c.readDeadline, c.expiry())
	}
}

func (c *conn) take(b []byte) int {
	first := &c.inbox[0]
	n := copy(b, first.data)
	first.data = first.data[n:]
	if len(first.data) == 0 {
		c.inbox = c.inbox[1:]
	}
	c.unread -= n
	c.peer.writable.broadcast()
	return n
}

func (c *conn) Write(b []byte) (written int, err error) {
	h, to := c.owner.host, c.peer
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for {
		if err := c.fault("write", c.writeDeadline); err != nil {
			return written, err
		}
		gone := to.closed || to.reset
		if gone && c.flowing() {
			// The first write to a closed peer succeeds; its RST fails the next one.
			if to.reset {
				return written, &net.OpError{Op: "write", Net: "tcp", Addr: c.RemoteAddr(), Err: errReset}
			}
			to.reset = true
			return len(b), nil
		}
		// A write that fits the window arrives whole, which saves wake-ups.
		if size := min(len(b)-written, window); size > 0 && size <= window-to.unread {
			to.inbox = append(to.inbox, segment{slices.Clone(b[written : written+size]), c.nic.transmit(to.nic, c.local.Port(), to.local.Port(), size)})
			to.unread += size
			written += size
			to.readable.broadcast()
		}
		if written == len(b) {
			return written, nil
		}
		h.net.wait(&c.writable, nil, c.writeDeadline, c.expiry())
	}
}

func (c *conn) Close() error {
	n := c.owner.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	c.closed, c.inbox = true, nil
	if c.peer.closed { // until then, a change of either link concerns the open end
		delete(c.owner.host.conns, c)
		delete(c.peer.owner.host.conns, c.peer)
	}
	c.notify()
}

func (c *conn) setDeadline(deadline *time.Time, t time.Time, waiters *signal) error {
	n := c.owner.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	*deadline = t
	waiters.broadcast()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t) // it cannot fail
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.setDeadline(&c.readDeadline, t, &c.readable)
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(&c.writeDeadline, t, &c.writable)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.peer.local) }
