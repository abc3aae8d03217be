package stock

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// stateFormat is the layout of llama.cpp's sequence state for one context, learned from a
// sample. A state is a prefix, a section for each attention cache, and one for the
// recurrent state. Such states never leave the process.
type stateFormat struct {
	prefix  []uint32
	streams int
	caches  []section // a sliding-window cache is the last
	state   *section  // nil: not recurrent
}

// section lists cells, then has a header, then for each tensor its rowFormat and the rows.
type section struct {
	cellWords int      // position, number of sequences, [x, y, token,] sequence
	header    []uint32 // transposed, layers, and for attention the rotation of K and V
	rows      []rowFormat
	omitted   map[int]bool // the rows of a recurrent state that another stage holds
}

type rowFormat struct {
	kind  uint32 // ggml_type
	bytes int
}

const (
	sampleTokens   = 2
	rowFormatBytes = 12
	typeF32        = 0
	plainCell      = 3 // words
	extendedCell   = 6
	stateHeadBytes = 20 // of the recurrent section, before its first tensor
)

var errFormat = errors.New("its sequence state has an unknown layout")

// stateReader yields zeros after the end of its data, and records that.
type stateReader struct {
	data  []byte
	short bool
}

func (r *stateReader) peek(word int) uint32 {
	if len(r.data) < 4*word+4 {
		return 0
	}
	return binary.LittleEndian.Uint32(r.data[4*word:])
}

func (r *stateReader) skip(n int) {
	r.short = r.short || n > len(r.data)
	r.data = r.data[min(n, len(r.data)):]
}

func (r *stateReader) words(n int) []uint32 {
	words := make([]uint32, n)
	for i := range words {
		words[i] = r.peek(i)
	}
	r.skip(4 * n)
	return words
}

// accept consumes the next words if they are these.
func (r *stateReader) accept(words ...uint32) bool {
	ahead := *r
	if !slices.Equal(ahead.words(len(words)), words) || ahead.short {
		return false
	}
	*r = ahead
	return true
}

func (r *stateReader) peekRow() rowFormat { return rowFormat{r.peek(0), int(r.peek(1))} }

// parseFormat reads the state of sampleTokens tokens in sequence 0. Its attention sections
// must have exactly the given tensors.
func parseFormat(sample []byte, streams int, tensors []rowFormat) (*stateFormat, error) {
	r, left := &stateReader{data: sample}, slices.Clone(tensors)
	f := &stateFormat{prefix: r.words(2), streams: streams}
	for r.accept(uint32(streams), sampleTokens) {
		s := section{cellWords: extendedCell}
		if r.peek(plainCell) == 1 && r.peek(plainCell+1) == 1 {
			s.cellWords = plainCell
		}
		cells := r.words(sampleTokens * s.cellWords)
		s.header = r.words(4)
		for i := slices.Index(left, r.peekRow()); i >= 0; i = slices.Index(left, r.peekRow()) {
			s.rows = append(s.rows, left[i])
			r.skip(rowFormatBytes + sampleTokens*left[i].bytes)
			left = slices.Delete(left, i, i+1)
		}
		if cells[0] != 0 || cells[s.cellWords] != 1 || s.header[0] != 0 || !r.accept(make([]uint32, streams-1)...) {
			return nil, errFormat
		}
		f.caches = append(f.caches, s)
	}
	if r.accept(1, sampleTokens-1, 0) { // one cell, its position, no sequence ids
		f.state = &section{header: r.words(2)}
		for len(r.data) > 0 && r.peek(0) == typeF32 && r.peek(1)%4 == 0 && r.peek(2) == 0 {
			f.state.rows = append(f.state.rows, r.peekRow())
			r.skip(rowFormatBytes + r.peekRow().bytes)
		}
	}
	if r.short || len(r.data) > 0 || len(left) > 0 {
		return nil, errFormat
	}
	return f, nil
}

// stateBytes is the size of the recurrent values. If all are omitted, it is that of one zero.
func (f *stateFormat) stateBytes() (n int) {
	if f.state == nil {
		return 0
	}
	for i, row := range f.state.rows {
		if !f.state.omitted[i] {
			n += row.bytes
		}
	}
	if len(f.state.omitted) > 0 {
		return max(n, 4)
	}
	return n
}

// omit notes which recurrent values are among the holes of a state of so many bytes.
func (f *stateFormat) omit(size int, holes []gap) {
	if f.state == nil {
		return
	}
	f.state.omitted = map[int]bool{}
	for i, row := range slices.Backward(f.state.rows) {
		if slices.Contains(holes, gap{size - row.bytes, size}) {
			f.state.omitted[i] = true
		}
		size -= rowFormatBytes + row.bytes
	}
}

// rotation describes how quantized rows are rotated, for the fingerprint; "" if they are not.
func (f *stateFormat) rotation() (text string) {
	for i, s := range f.caches {
		if k, v := s.header[2], s.header[3]; k != 0 || v != 0 {
			text += fmt.Sprintf(", cache %d rotated %d/%d", i, k, v)
		}
	}
	return text
}

// stateWriter only counts if it has no buffer.
type stateWriter struct {
	buf []byte
	at  int
}

func (w *stateWriter) words(words ...uint32) {
	for _, word := range words {
		if w.buf != nil {
			binary.LittleEndian.PutUint32(w.buf[w.at:], word)
		}
		w.at += 4
	}
}

// encode writes a state into zeroed memory and returns its size; with a nil buf only the
// latter. cells has the positions for each cache, and last is that of the recurrent state.
// The gaps are the space for attention rows. The recurrent values stay zero.
func (f *stateFormat) encode(buf []byte, cells [][]int32, last int) (size int, gaps []gap) {
	w := &stateWriter{buf: buf}
	w.words(f.prefix...)
	for i, s := range f.caches {
		w.words(uint32(f.streams), uint32(len(cells[i])))
		for _, pos := range cells[i] {
			w.words(uint32(pos), 1)
			w.at += 4 * (s.cellWords - 2)
		}
		if len(cells[i]) > 0 {
			w.words(s.header...)
			for _, row := range s.rows {
				w.words(row.kind, uint32(row.bytes), 0)
				from := w.at
				w.at += len(cells[i]) * row.bytes
				gaps = append(gaps, gap{from, w.at})
			}
		}
		w.at += 4 * (f.streams - 1)
	}
	if f.state == nil {
		return w.at, gaps
	}
	w.words(1, uint32(last), 0)
	w.words(f.state.header...)
	for _, row := range f.state.rows {
		w.words(row.kind, uint32(row.bytes), 0)
		w.at += row.bytes
	}
	return w.at, gaps
}

// stateRows returns the places of the recurrent values, with which a state ends.
func (f *stateFormat) stateRows(raw []byte) (rows []gap, err error) {
	if f.state == nil {
		return nil, nil
	}
	size := 0
	for _, row := range f.state.rows {
		size += rowFormatBytes + row.bytes
	}
	if len(raw) < stateHeadBytes+size {
		return nil, errFormat
	}
	r := &stateReader{data: raw[len(raw)-size:]}
	for i, row := range f.state.rows {
		if !r.accept(row.kind, uint32(row.bytes), 0) {
			return nil, errFormat
		}
		from := len(raw) - len(r.data)
		if !f.state.omitted[i] {
			rows = append(rows, gap{from, from + row.bytes})
		}
		r.skip(row.bytes)
	}
	return rows, nil
}
