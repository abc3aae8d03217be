package api

import (
	"bytes"
	"net/http"
	"sync"
	"time"
)

// ndjson is the media type of Ollama's streams.
const ndjson = "application/x-ndjson"

// stream is the open body of a response. Producers append whole events; one
// goroutine writes and flushes whatever has gathered since its last write, so a
// client that keeps up gets each event at once, and one that lags gets several in
// one system call, except in ndjson. While nothing is appended it writes keep-alive comments, or
// the events that setIdle gives it.
//
// Memory: at most maxPending and one event wait. Then append blocks, and after the
// write timeout the writer gives up, calls lost and append fails.
type stream struct {
	w        http.ResponseWriter
	rc       *http.ResponseController
	timeout  time.Duration
	interval time.Duration // of keep-alive comments or events; 0: the format has none
	byLine   bool          // each line is an HTTP chunk: some of Ollama's clients parse a chunk as one object
	lost     func(error)   // the client is gone

	mu struct {
		sync.Mutex
		pending []byte
		idle    func([]byte) []byte // appends what says that the answer goes on
		closed  bool
		err     error
	}
	wake chan struct{} // something is pending, or closed
	room chan struct{} // pending was taken, or failed
	done chan struct{} // the writer has ended
}

// newStream sends the head of the answer and starts the writer. close must follow.
func newStream(w http.ResponseWriter, media string, timeout, interval time.Duration, lost func(error)) *stream {
	s := &stream{w: w, rc: http.NewResponseController(w), timeout: timeout, interval: interval, byLine: media == ndjson, lost: lost,
		wake: make(chan struct{}, 1), room: make(chan struct{}, 1), done: make(chan struct{})}
	s.mu.idle = func(b []byte) []byte { return append(b, keepAliveComment...) }
	h := w.Header()
	h.Set("Content-Type", media)
	h.Set("Cache-Control", "no-cache")
	h.Set("X-Accel-Buffering", "no") // nginx would hold events back
	_ = s.rc.SetWriteDeadline(time.Now().Add(timeout))
	w.WriteHeader(http.StatusOK)
	_ = s.rc.Flush() // a failure shows again at the first write
	go s.run()
	return s
}

// append adds one event, which add appends to the bytes it is given. It blocks
// while too much waits, and fails once the client is gone.
func (s *stream) append(add func([]byte) []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.pending) >= maxPending && s.mu.err == nil {
		s.mu.Unlock()
		<-s.room
		s.mu.Lock()
	}
	if s.mu.err != nil {
		return s.mu.err
	}
	s.mu.pending = add(s.mu.pending)
	signal(s.wake)
	return nil
}

// setIdle sets the event that takes the place of each keep-alive comment.
func (s *stream) setIdle(add func([]byte) []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.idle = add
}

// beat sends the keep-alive now.
func (s *stream) beat() {
	_ = s.append(func(b []byte) []byte { return s.mu.idle(b) }) // append holds the lock; a failure shows again
}

// close writes what is left and waits for the writer's end. It may be called
// again.
func (s *stream) close() error {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.Unlock()
	signal(s.wake)
	<-s.done
	return s.mu.err // the writer, its only writer, has ended
}

func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// run is the writer.
func (s *stream) run() {
	defer close(s.done)
	var quiet <-chan time.Time
	var timer *time.Timer
	if s.interval > 0 {
		timer = time.NewTimer(s.interval)
		defer timer.Stop()
		quiet = timer.C
	}
	var spare []byte
	for {
		idle := false
		select {
		case <-s.wake:
		case <-quiet:
			idle = true
		}
		pending, closed := s.take(spare, idle)
		if len(pending) > 0 && !s.write(pending) {
			return
		}
		if closed {
			return
		}
		spare = recycle(pending)
		if timer != nil && (idle || len(pending) > 0) { // an encoder may have held its input back
			timer.Reset(s.interval)
		}
	}
}

// keepAliveComment has no blank line behind it, which some clients take for an event
// without data.
const keepAliveComment = ": keep-alive\n"

// take swaps the pending bytes for an empty buffer. If there are none after a silence, it
// takes what says that the answer goes on; events are numbered, so that needs the lock.
func (s *stream) take(spare []byte, idle bool) (pending []byte, closed bool) {
	s.mu.Lock()
	if idle && len(s.mu.pending) == 0 && !s.mu.closed {
		s.mu.pending = s.mu.idle(s.mu.pending)
	}
	pending, s.mu.pending = s.mu.pending, spare[:0]
	closed = s.mu.closed
	s.mu.Unlock()
	signal(s.room)
	return pending, closed
}

// recycle keeps buffers of the usual size and drops those that one large event
// made large.
func recycle(b []byte) []byte {
	if cap(b) > 2*maxPending {
		return nil
	}
	return b
}

// write sends p and says whether the client still takes it.
func (s *stream) write(p []byte) bool {
	_ = s.rc.SetWriteDeadline(time.Now().Add(s.timeout))
	if s.writeChunks(p) == nil {
		return true
	}
	s.mu.Lock()
	s.mu.err = errStalled
	s.mu.Unlock()
	signal(s.room)
	s.lost(errStalled)
	return false
}

func (s *stream) writeChunks(p []byte) error {
	if !s.byLine {
		return s.writeChunk(p)
	}
	for line := range bytes.Lines(p) {
		if err := s.writeChunk(line); err != nil {
			return err
		}
	}
	return nil
}

func (s *stream) writeChunk(p []byte) error {
	if _, err := s.w.Write(p); err != nil {
		return err
	}
	return s.rc.Flush()
}
