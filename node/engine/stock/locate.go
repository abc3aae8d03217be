package stock

// #include "shim.h"
import "C"

import (
	"cmp"
	"fmt"
	"slices"

	"tandem/node/engine"
)

const (
	// noCell is the cell of a row that has left its sliding window.
	noCell int32 = -1
	// locateRows are asked for at once. The buffer for their state is reserved, though not written.
	locateRows = 512
)

// cell is a cell of a saved state. The rows of an image differ only in x and y.
type cell struct{ index, pos, x, y int32 }

// locate returns the cells of the rows [from, to) of seq in each cache.
func (m *model) locate(seq engine.SeqID, from, to int) ([][]int32, error) {
	s, located := &m.sequences[seq], make([][]int32, len(m.unified.caches))
	for row := from; row < to; {
		next := min(to, row+locateRows)
		if window := m.info.SlidingWindow; m.info.WindowRows > 0 { // llama.cpp saves only the cells that the last one attends to
			next = min(next, (row/window+1)*window)
		}
		begin, end := s.firstRowAt(s.positions[row]), s.firstRowAt(s.positions[next-1]+1)
		caches, err := m.cellsBetween(seq, s.positions[row], s.positions[next-1]+1, end-begin)
		if err != nil {
			return nil, err
		}
		for i, cells := range caches {
			lost := end - begin - len(cells)
			inOrder := lost >= 0 && slices.EqualFunc(cells, s.positions[begin+lost:end], func(c cell, pos int32) bool { return c.pos == pos })
			if len(m.unified.caches[i]) > 0 && (!inOrder || lost > 0 && (!m.isWindow(i) || begin+lost > m.firstIntact(seq))) {
				return nil, fmt.Errorf("llama.cpp has %d cells that do not match the rows %d to %d", len(cells), begin, end)
			}
			for r := row; r < next; r++ {
				index := noCell
				if r >= begin+lost {
					index = cells[r-begin-lost].index
				}
				located[i] = append(located[i], index)
			}
		}
		row = next
	}
	return located, nil
}

// cellsBetween lists the at most n cells of the positions [from, to) in each cache, in the order of
// their rows. It has llama.cpp save them, and notes which parts of a tensor that would read.
func (m *model) cellsBetween(seq engine.SeqID, from, to int32, n int) (caches [][]cell, err error) {
	u := m.unified
	api.Share(m.memory, seq, u.scratch, from, to)
	defer api.Remove(m.memory, u.scratch, -1, -1)
	reads := map[*tensor][]C.st_range{}
	for _, tensors := range u.caches {
		if len(tensors) > 0 {
			reads[tensors[0]] = make([]C.st_range, n)
		}
	}
	err = withSparse(api.StateSize(m.ctx, u.scratch, stateWhole), nil, func(raw []byte) error {
		var written int
		_, err := divert(slices.Concat(m.tensors, m.recurrent), raw, reads, func() { written = api.GetState(m.ctx, raw, len(raw), u.scratch, stateWhole) })
		if err != nil {
			return err
		}
		if written != len(raw) {
			return errNotSaved
		}
		caches, err = m.format.parseCells(raw)
		return err
	})
	if err != nil {
		return nil, err
	}
	for i, tensors := range u.caches {
		if len(tensors) == 0 {
			caches[i] = nil
			continue
		}
		if err := numberCells(caches[i], reads[tensors[0]], tensors[0].rowBytes()); err != nil {
			return nil, err
		}
		// Rows that the driver declared together have ascending cells.
		slices.SortFunc(caches[i], func(a, b cell) int {
			return cmp.Or(cmp.Compare(a.pos, b.pos), cmp.Compare(a.y, b.y), cmp.Compare(a.x, b.x), cmp.Compare(a.index, b.index))
		})
	}
	return caches, nil
}

// numberCells sets the indexes of saved cells from the ranges that were read of one tensor.
func numberCells(cells []cell, reads []C.st_range, rowBytes int) error {
	for _, read := range reads {
		first, n := int(read.offset)/rowBytes, int(read.size)/rowBytes
		if n > len(cells) {
			return errFormat
		}
		for i := range n {
			cells[i].index = int32(first + i)
		}
		cells = cells[n:]
	}
	if len(cells) > 0 {
		return errFormat
	}
	return nil
}

// parseCells reads the cells of each cache from a state of one stream, without their indexes.
func (f *stateFormat) parseCells(raw []byte) ([][]cell, error) {
	r, caches := &stateReader{data: raw}, make([][]cell, len(f.caches))
	r.skip(4 * len(f.prefix))
	for i, s := range f.caches {
		head := r.words(2)
		if head[0] != 1 || int64(head[1]) > int64(len(r.data)) {
			return nil, errFormat
		}
		for range head[1] {
			c, ids := cell{pos: int32(r.peek(0))}, min(int(r.peek(1)), 1)
			if s.cellWords == extendedCell {
				c.x, c.y = int32(r.peek(2)), int32(r.peek(3))
			}
			r.skip(4 * (s.cellWords - 1 + ids))
			if r.short {
				return nil, errFormat
			}
			caches[i] = append(caches[i], c)
		}
		if head[1] == 0 {
			continue
		}
		if !r.accept(s.header...) {
			return nil, errFormat
		}
		for _, row := range s.rows {
			r.skip(rowFormatBytes + len(caches[i])*row.bytes)
		}
	}
	if r.short {
		return nil, errFormat
	}
	return caches, nil
}
