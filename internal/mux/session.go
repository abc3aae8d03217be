// Package mux carries streams over one connection, in the subset of yamux's format that docs/wire.md
// describes. Unlike hashicorp/yamux, it sends from the writer's goroutine and memory, and receives
// into the memory of a waiting reader, which saves two copies and most wake-ups.
//
// A session has one goroutine, which receives. It never writes and never waits for a reader, so two
// peers cannot block each other. No mutex is held while waiting for the network.
package mux

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"tandem/internal/chanlock"
)

// ErrClosed is the error of calls on a session that has ended. Session.Err has the cause.
var ErrClosed = errors.New("the connection is closed")

// Conn is the connection under a session. Reading and waiting are separate, so that a reader whose
// deadline passes can take its memory back in the middle of a frame.
type Conn interface {
	// ReadBuffered reads what has arrived without waiting, and returns 0 if that is nothing.
	ReadBuffered(p []byte) (int, error)
	// Await waits for more input. The peer owes at least expected bytes, so it may wait for as many.
	Await(expected int) error
	// WriteFrame sends both parts. Calls do not overlap.
	WriteFrame(header, body []byte) error
	// Close interrupts the other methods.
	Close() error
}

// Config has the settings of one end.
type Config struct {
	Client       bool          // opens the odd stream ids
	Window       int           // unread bytes of a stream, at least InitialWindow
	Backlog      int           // streams that are opened and not yet accepted; the same at both ends
	WriteTimeout time.Duration // a frame that takes longer ends the session
}

// Session is one end of a connection.
type Session struct {
	conn Conn
	cfg  Config

	ctx      context.Context // ends with the session
	cancel   context.CancelCauseFunc
	receiver sync.WaitGroup

	incoming chan *Stream
	unacked  chan struct{} // one entry for each stream that the peer has not accepted

	sending chanlock.Lock // guards writes to conn, and the next two fields
	header  [headerBytes]byte
	stuck   *time.Timer

	mu      sync.Mutex
	streams map[uint32]*Stream // until both directions have ended
	nextID  uint64
}

// New starts a session, which owns conn from then on.
func New(conn Conn, cfg Config) *Session {
	s := &Session{conn: conn, cfg: cfg, incoming: make(chan *Stream, cfg.Backlog), unacked: make(chan struct{}, cfg.Backlog),
		sending: chanlock.New(), streams: map[uint32]*Stream{}, nextID: 2}
	if cfg.Client {
		s.nextID = 1
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.stuck = time.AfterFunc(cfg.WriteTimeout, func() { s.fail(fmt.Errorf("a write took more than %v", cfg.WriteTimeout)) })
	s.stuck.Stop()
	s.receiver.Go(func() { s.fail(s.receive()) })
	return s
}

// Err is why the session has ended, or nil.
func (s *Session) Err() error { return context.Cause(s.ctx) }

// Close ends the session. Streams can still read what they have received.
func (s *Session) Close() {
	s.fail(ErrClosed)
	s.receiver.Wait()
}

func (s *Session) fail(err error) {
	s.cancel(err)
	s.conn.Close()
}

// Open opens a stream. While the peer's backlog is full, it waits until ctx ends.
func (s *Session) Open(ctx context.Context) (*Stream, error) {
	select {
	case s.unacked <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-s.ctx.Done():
		return nil, ErrClosed
	}
	st, err := s.addOutgoing()
	if err != nil {
		s.fail(err)
		return nil, ErrClosed
	}
	return s.announce(st, flagSYN)
}

func (s *Session) addOutgoing() (*Stream, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.nextID > math.MaxUint32 {
		return nil, errors.New("the connection has used all its stream ids")
	}
	st := newStream(s, uint32(s.nextID))
	st.unacked = true
	s.streams[st.id] = st
	s.nextID += 2
	return st, nil
}

// Accept returns the next stream that the peer has opened.
func (s *Session) Accept() (*Stream, error) {
	select {
	case st := <-s.incoming:
		return s.announce(st, flagACK)
	case <-s.ctx.Done():
		return nil, ErrClosed
	}
}

// announce sends a stream's first frame, which also grants the rest of its window.
func (s *Session) announce(st *Stream, flag uint16) (*Stream, error) {
	if err := s.sendUpdate(st.id, flag, s.cfg.Window-InitialWindow); err != nil {
		return nil, err
	}
	return st, nil
}

func (s *Session) sendUpdate(stream uint32, flags uint16, increment int) error {
	s.sending.Lock() // WriteTimeout bounds each holder
	defer s.sending.Unlock()
	return s.sendLocked(header{kind: typeWindow, flags: flags, stream: stream, length: uint32(increment)}, nil)
}

func (s *Session) sendLocked(h header, body []byte) error {
	if s.ctx.Err() != nil {
		return ErrClosed
	}
	s.stuck.Reset(s.cfg.WriteTimeout)
	defer s.stuck.Stop()
	if err := s.conn.WriteFrame(h.append(s.header[:0]), body); err != nil {
		s.fail(err)
		return ErrClosed
	}
	return nil
}

func (s *Session) forget(st *Stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.streams, st.id)
}
