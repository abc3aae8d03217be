package mux

import "sync"

// queue holds the bytes that arrive while no reader waits. Its chunks are pooled, so it grows without
// copying, and an idle stream holds no memory.
type queue struct{ first, last *chunk }

type chunk struct {
	next       *chunk
	start, end int
	data       [16 << 10]byte
}

var chunks = sync.Pool{New: func() any { return new(chunk) }}

// fill appends at most limit bytes of what conn has buffered.
func (q *queue) fill(conn Conn, limit int) (int, error) {
	if q.first == nil {
		q.first = chunks.Get().(*chunk)
		q.last = q.first
	} else if q.last.end == len(q.last.data) {
		q.last.next = chunks.Get().(*chunk)
		q.last = q.last.next
	}
	space := q.last.data[q.last.end:]
	n, err := conn.ReadBuffered(space[:min(limit, len(space))])
	q.last.end += n
	return n, err
}

// read moves bytes to p until that is full or the queue is empty.
func (q *queue) read(p []byte) (total int) {
	for c := q.first; c != nil; c = q.first {
		n := copy(p[total:], c.data[c.start:c.end])
		total += n
		c.start += n
		if c.start < c.end {
			return total
		}
		q.first = c.next
		c.next, c.start, c.end = nil, 0, 0
		chunks.Put(c)
	}
	q.last = nil
	return total
}
