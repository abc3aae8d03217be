package mux

import (
	"io"
	"os"
	"sync"
	"time"
)

// Stream is an ordered stream of bytes in both directions. One goroutine may read while another
// writes, and any may set deadlines or call CloseWrite.
type Stream struct {
	session *Session
	id      uint32
	unacked bool // only the session's goroutine uses it once the stream is open

	mu       sync.Mutex
	in, out  direction
	queue    queue // empty while reader has space
	reader   pendingRead
	consumed int // bytes that were read since the last window update
}

// pendingRead is a read in progress, which the session's goroutine completes.
type pendingRead struct {
	space   []byte // the unfilled rest of the caller's buffer
	missing int    // bytes until it may return
	waiting bool
}

type direction struct {
	window   int64 // bytes that may be sent
	finished bool
	deadline time.Time
	changed  chan struct{}
}

func (d *direction) wake() {
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

func newStream(s *Session, id uint32) *Stream {
	return &Stream{session: s, id: id,
		in:  direction{window: int64(s.cfg.Window), changed: make(chan struct{}, 1)},
		out: direction{window: InitialWindow, changed: make(chan struct{}, 1)}}
}

// ID is odd for the client's streams.
func (st *Stream) ID() uint32 { return st.id }

// Read returns io.EOF after the peer's CloseWrite. Nothing writes to p after it has returned.
func (st *Stream) Read(p []byte) (int, error) { return st.read(p, min(len(p), 1)) }

// Fill is Read for a caller that needs all of p, and wakes it less often. It returns less at the end
// of the stream, at the deadline, or once half a window has arrived, since the peer then needs an update.
func (st *Stream) Fill(p []byte) (int, error) {
	return st.read(p, min(len(p), st.session.cfg.Window/2))
}

func (st *Stream) read(p []byte, least int) (int, error) {
	st.mu.Lock()
	n, err := st.readLocked(p, least)
	increment := st.consumeLocked(n)
	st.mu.Unlock()
	if increment > 0 {
		_ = st.session.sendUpdate(st.id, 0, increment) // a failure ends the session, which a later read reports
	}
	if n > 0 {
		return n, nil
	}
	return 0, err
}

func (st *Stream) readLocked(p []byte, least int) (n int, err error) {
	n = st.queue.read(p)
	st.reader = pendingRead{space: p[n:], missing: least - n, waiting: true}
	for st.reader.missing > 0 && err == nil {
		if st.in.finished {
			err = io.EOF
		} else {
			err = st.waitLocked(&st.in)
		}
	}
	n = len(p) - len(st.reader.space)
	st.reader = pendingRead{}
	return n, err
}

// consumeLocked counts bytes that were read, and returns the window increment that is due.
func (st *Stream) consumeLocked(n int) (increment int) {
	st.consumed += n
	if st.consumed < st.session.cfg.Window/2 || st.in.finished {
		return 0
	}
	increment = st.consumed
	st.consumed = 0
	st.in.window += int64(increment)
	return increment
}

// waitLocked releases the mutex until d may have changed. It reports a failure only before it waits,
// so that the caller first sees what arrived together with that.
func (st *Stream) waitLocked(d *direction) error {
	if st.session.ctx.Err() != nil {
		return ErrClosed
	}
	var expired <-chan time.Time
	if !d.deadline.IsZero() {
		left := time.Until(d.deadline)
		if left <= 0 {
			return os.ErrDeadlineExceeded
		}
		timer := time.NewTimer(left)
		defer timer.Stop()
		expired = timer.C
	}
	st.mu.Unlock()
	defer st.mu.Lock()
	select {
	case <-d.changed:
	case <-expired:
	case <-st.session.ctx.Done():
	}
	return nil
}

// Write waits for the peer's window until the deadline, and for the connection until Config.WriteTimeout.
func (st *Stream) Write(p []byte) (written int, err error) {
	for written < len(p) {
		n, err := st.reserve(min(len(p)-written, BodyMax))
		if err != nil {
			return written, err
		}
		if err := st.sendBody(p[written:][:n]); err != nil {
			return written, err
		}
		written += n
	}
	return written, nil
}

// reserve takes at most wanted bytes of the send window.
func (st *Stream) reserve(wanted int) (int, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for st.out.window <= 0 {
		if st.out.finished {
			return 0, io.ErrClosedPipe
		}
		if err := st.waitLocked(&st.out); err != nil {
			return 0, err
		}
	}
	n := min(int64(wanted), st.out.window)
	st.out.window -= n
	return int(n), nil
}

func (st *Stream) sendBody(body []byte) error {
	st.session.sending.Lock()
	defer st.session.sending.Unlock()
	// Checked under the session's lock, so that no data follows a concurrent FIN.
	st.mu.Lock()
	finished := st.out.finished
	st.mu.Unlock()
	if finished {
		return io.ErrClosedPipe
	}
	return st.session.sendLocked(header{kind: typeData, stream: st.id, length: uint32(len(body))}, body)
}

// CloseWrite ends this side's direction. Further calls do nothing.
func (st *Stream) CloseWrite() error {
	if first := st.finish(&st.out); !first {
		return nil
	}
	return st.session.sendUpdate(st.id, flagFIN, 0)
}

func (st *Stream) finish(d *direction) (first bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if d.finished {
		return false
	}
	d.finished = true
	d.wake()
	if st.in.finished && st.out.finished {
		st.session.forget(st)
	}
	return true
}

// SetReadDeadline also applies to a read that is waiting. The zero time means never.
func (st *Stream) SetReadDeadline(t time.Time) error { return st.setDeadline(&st.in, t) }

// SetWriteDeadline also applies to a write that is waiting for the window.
func (st *Stream) SetWriteDeadline(t time.Time) error { return st.setDeadline(&st.out, t) }

func (st *Stream) setDeadline(d *direction, t time.Time) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	d.deadline = t
	d.wake()
	return nil
}
