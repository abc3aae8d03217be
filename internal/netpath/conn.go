package netpath

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"tandem/internal/chanlock"
	"tandem/internal/platform"
)

// conn is a byte stream that outlives its sockets. On a new socket each side repeats all frames
// that were not acknowledged, and the receiver skips the bytes that it already has. So the two
// sides need not agree on when they changed over.
//
// One goroutine may read while another writes. After a write has timed out, it can only be closed.
type conn struct {
	ctx    context.Context // its cause is the error of all further calls
	cancel context.CancelCauseFunc

	sending  chanlock.Lock // held while frames are sent or freed
	work     signal        // for run
	readable signal        // there is a new socket or deadline
	writable signal        // there is an acknowledgement or a new deadline

	mu              sync.Mutex
	socket          *socket
	frames          []*frame // not acknowledged, by offset
	written, acked  uint64   // bytes of this side
	received        uint64   // bytes of the peer
	readBy, writeBy time.Time
}

// socket is the TCP connection that carries a conn for a while.
type socket struct {
	net.Conn
	ctx  context.Context // ends when it is broken or replaced
	fail context.CancelCauseFunc

	// Of the reader:
	in        *bufio.Reader
	next, end uint64 // offsets of what is left of the current frame
	lowWater  int

	// Guarded by conn.mu:
	sent  uint64 // offset up to which frames were sent
	acked uint64 // the last acknowledgement that was sent
}

// expect lets the next read sleep until so many bytes have arrived, and not wake for each packet.
// They must belong to the current frame, since the peer owes no others.
func (s *socket) expect(bytes int) {
	if bytes < lowWaterMin {
		bytes = 0
	}
	if tcp, ok := s.Conn.(syscall.Conn); ok && bytes != s.lowWater {
		platform.SetLowWater(tcp, bytes)
		s.lowWater = bytes
	}
}

// signal wakes one waiter, now or at its next wait.
type signal chan struct{}

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// newConn needs a goroutine that calls run.
func newConn(ctx context.Context, first net.Conn) *conn {
	c := &conn{sending: chanlock.New(), work: make(signal, 1), readable: make(signal, 1), writable: make(signal, 1)}
	c.ctx, c.cancel = context.WithCancelCause(ctx)
	c.attach(first)
	return c
}

// attach replaces the socket.
func (c *conn) attach(tcp net.Conn) {
	s := &socket{Conn: tcp, in: bufio.NewReader(tcp)}
	s.ctx, s.fail = context.WithCancelCause(c.ctx)
	context.AfterFunc(s.ctx, func() { tcp.Close() })
	c.mu.Lock()
	defer c.mu.Unlock()
	s.SetReadDeadline(c.readBy)
	s.SetWriteDeadline(c.writeBy)
	if c.socket != nil {
		c.socket.fail(net.ErrClosed)
	}
	c.socket = s
	c.work.raise()
	c.readable.raise()
}

func (c *conn) current() *socket {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.socket
}

// run sends what no Write does: acknowledgements, and the frames to repeat. It returns when the
// connection has ended, and ends one that stays without a socket.
func (c *conn) run() {
	for c.ctx.Err() == nil {
		c.flush()
		s := c.current()
		select {
		case <-c.work:
			continue
		case <-s.ctx.Done():
		}
		select {
		case <-c.work:
		case <-c.ctx.Done():
		case <-time.After(detachedTimeout):
			c.cancel(context.Cause(s.ctx))
		}
	}
}

func (c *conn) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, frameBytesMax) {
		f := newFrame(part)
		for !c.enqueue(f) {
			if err := c.await(c.writable, &c.writeBy); err != nil {
				return written, err
			}
		}
		c.flush()
		if c.ctx.Err() != nil {
			return written, context.Cause(c.ctx)
		}
		written += len(part)
	}
	return written, nil
}

// enqueue reports false while the window is full.
func (c *conn) enqueue(f *frame) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.written-c.acked >= window {
		return false
	}
	f.offset = c.written
	c.written = f.end()
	c.frames = append(c.frames, f)
	return true
}

// flush sends what the socket has not carried yet. If it breaks, the next one will.
func (c *conn) flush() {
	c.sending.Lock()
	defer c.sending.Unlock()
	for s := c.current(); s.ctx.Err() == nil; {
		wire := c.nextFrame(s)
		if wire == nil {
			return
		}
		_, err := s.Write(wire)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			c.cancel(err)
		} else if err != nil {
			s.fail(err)
		}
	}
}

// nextFrame returns the next frame for a socket, which may be a bare acknowledgement, or nil.
func (c *conn) nextFrame(s *socket) (wire []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.frames) > 0 && c.frames[0].end() <= c.acked {
		c.frames[0].free()
		c.frames[0] = nil
		c.frames = c.frames[1:]
	}
	h := header{ack: c.received}
	i, _ := slices.BinarySearchFunc(c.frames, s.sent, func(f *frame, offset uint64) int { return cmp.Compare(f.offset, offset) })
	switch {
	case i < len(c.frames):
		f := c.frames[i]
		h.offset, h.size = f.offset, uint32(f.size())
		s.sent = f.end()
		wire = f.wire
	case c.received-s.acked >= ackBytes:
		wire = make([]byte, headerBytes)
	default:
		return nil
	}
	s.acked = h.ack
	h.put(wire)
	return wire
}

func (c *conn) Read(p []byte) (int, error) {
	for len(p) > 0 {
		s := c.current()
		if s.ctx.Err() != nil {
			if err := c.await(c.readable, &c.readBy); err != nil {
				return 0, err
			}
			continue
		}
		n, err := c.readFrom(s, p)
		switch {
		case n > 0:
			return n, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return 0, err
		case err != nil:
			s.fail(err)
		}
	}
	return 0, nil
}

// readFrom takes one step: it reads a header, skips repeated bytes, or reads new ones into p.
// Only the reader changes c.received, so it can read that without the lock.
func (c *conn) readFrom(s *socket, p []byte) (int, error) {
	if s.next == s.end {
		s.expect(0)
		return 0, c.readHeader(s)
	}
	if s.next < c.received {
		skipped, err := s.in.Discard(int(min(s.end, c.received) - s.next))
		s.next += uint64(skipped)
		return 0, err
	}
	p = p[:min(len(p), int(s.end-s.next))]
	if s.in.Buffered() == 0 {
		s.expect(len(p))
	}
	n, err := s.in.Read(p)
	s.next += uint64(n)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.received = s.next
	if c.received-c.socket.acked >= ackBytes {
		c.work.raise()
	}
	return n, err
}

func (c *conn) readHeader(s *socket) error {
	b, err := s.in.Peek(headerBytes) // a timeout consumes nothing
	if err != nil {
		return err
	}
	h := parseHeader(b)
	s.in.Discard(headerBytes)
	c.mu.Lock()
	defer c.mu.Unlock()
	if h.offset > c.received || h.ack > c.written || h.size > frameBytesMax {
		err := fmt.Errorf("invalid frame %+v, after %d bytes received and %d sent", h, c.received, c.written)
		c.cancel(err)
		return err
	}
	s.next, s.end = h.offset, h.offset+uint64(h.size)
	if h.ack > c.acked {
		c.acked = h.ack
		c.writable.raise()
	}
	return nil
}

// await waits for a signal until a deadline, which c.mu guards.
func (c *conn) await(s signal, deadline *time.Time) error {
	var late <-chan time.Time
	c.mu.Lock()
	if !deadline.IsZero() {
		late = time.After(time.Until(*deadline))
	}
	c.mu.Unlock()
	select {
	case <-s:
		return nil
	case <-late:
		return os.ErrDeadlineExceeded
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// Close gives up the frames that no socket has taken.
func (c *conn) Close() error {
	c.cancel(net.ErrClosed)
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readBy = t
	c.socket.SetReadDeadline(t) // if it is closed, the next one gets the deadline
	c.readable.raise()
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeBy = t
	c.socket.SetWriteDeadline(t)
	c.writable.raise()
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.current().LocalAddr() }
func (c *conn) RemoteAddr() net.Addr { return c.current().RemoteAddr() }
