package mux

import (
	"fmt"
	"runtime"
)

// receive handles the peer's frames until the connection fails.
func (s *Session) receive() error {
	var raw [headerBytes]byte
	for {
		err := s.consume(headerBytes, func(left int) (int, error) { return s.conn.ReadBuffered(raw[headerBytes-left:]) })
		if err != nil {
			return err
		}
		h, err := parseHeader(&raw)
		if err != nil {
			return err
		}
		if err := s.handle(h); err != nil {
			return err
		}
	}
}

// consume calls read until it has taken size bytes, and waits for input whenever it takes none.
func (s *Session) consume(size int, read func(left int) (int, error)) error {
	for size > 0 {
		n, err := read(size)
		if n == 0 && err == nil {
			err = s.conn.Await(size)
		}
		if err != nil {
			return err
		}
		size -= n
	}
	return nil
}

func (s *Session) handle(h header) error {
	st, err := s.streamOf(h)
	if err != nil {
		return err
	}
	// hashicorp/yamux sends no ACK for a stream that was finished before it accepted it.
	if h.flags&(flagACK|flagFIN) != 0 && st.unacked {
		st.unacked = false
		<-s.unacked
	}
	if h.kind == typeWindow {
		st.addSendWindow(h.length)
	} else if err := st.receiveBody(h.length); err != nil {
		return err
	}
	if h.flags&flagFIN != 0 {
		st.finish(&st.in)
	}
	return nil
}

// streamOf finds or creates the stream of a frame.
func (s *Session) streamOf(h header) (*Stream, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st, known := s.streams[h.stream]
	if !known {
		// Without SYN, the frame has crossed the stream's end, and is dropped with this stand-in.
		st = newStream(s, h.stream)
	}
	if h.flags&flagSYN == 0 {
		return st, nil
	}
	if known || uint64(h.stream)%2 == s.nextID%2 {
		return nil, fmt.Errorf("the peer opened stream %d, which is open or not its own", h.stream)
	}
	select {
	case s.incoming <- st:
		s.streams[st.id] = st
		return st, nil
	default:
		return nil, fmt.Errorf("the peer opened more than %d streams that were not accepted yet", s.cfg.Backlog)
	}
}

func (st *Stream) addSendWindow(increment uint32) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.out.window += int64(increment)
	st.out.wake()
}

func (st *Stream) receiveBody(length uint32) error {
	st.mu.Lock()
	window := st.in.window
	st.in.window -= int64(length)
	st.mu.Unlock()
	if int64(length) > window {
		return fmt.Errorf("the peer sent %d bytes on stream %d, whose window is %d", length, st.id, window)
	}
	if err := st.session.consume(int(length), st.receivePart); err != nil {
		return err
	}
	if st.wakeReader() {
		// Let the reader offer its next buffer first, or the following frames need another copy.
		runtime.Gosched()
	}
	return nil
}

// receivePart reads some of the bytes that are left of a body: into the memory of a waiting reader
// if that has space, and otherwise into the queue.
func (st *Stream) receivePart(left int) (int, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	conn, r := st.session.conn, &st.reader
	if len(r.space) == 0 {
		return st.queue.fill(conn, left)
	}
	n, err := conn.ReadBuffered(r.space[:min(left, len(r.space))])
	r.space = r.space[n:]
	r.missing -= n
	return n, err
}

// wakeReader wakes a reader that has enough bytes, and reports whether there is one.
func (st *Stream) wakeReader() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.reader.waiting || st.reader.missing > 0 {
		return false
	}
	st.in.wake()
	return true
}
