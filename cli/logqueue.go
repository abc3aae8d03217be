package cli

import (
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"
)

const (
	logQueueLines = 4096
	logFlushTime  = 2 * time.Second
)

// logQueue keeps a terminal that takes no output from stopping the node. That happens after
// Ctrl-S, and on Windows while text is selected. Lines that do not fit are dropped and counted.
type logQueue struct {
	lines   chan []byte // nil ends the writing
	dropped atomic.Int64
	done    chan struct{}
}

func newLogQueue(out io.Writer) *logQueue {
	q := &logQueue{lines: make(chan []byte, logQueueLines), done: make(chan struct{})}
	go func() { // ends with close, unless the terminal stays blocked
		defer close(q.done)
		for line := <-q.lines; line != nil; line = <-q.lines {
			_, _ = out.Write(line) // a log has nowhere to report its own failure
			if len(q.lines) == 0 && q.dropped.Load() > 0 {
				fmt.Fprintf(out, "tandem: %d log lines were dropped while the terminal took no output\n", q.dropped.Swap(0))
			}
		}
	}()
	return q
}

func (q *logQueue) Write(line []byte) (int, error) {
	if len(line) > 0 {
		select {
		case q.lines <- slices.Clone(line):
		default:
			q.dropped.Add(1)
		}
	}
	return len(line), nil
}

// close waits a short time for the queued lines to be written.
func (q *logQueue) close() {
	timeout := time.After(logFlushTime)
	select {
	case q.lines <- nil:
	case <-timeout:
		return
	}
	select {
	case <-q.done:
	case <-timeout:
	}
}
