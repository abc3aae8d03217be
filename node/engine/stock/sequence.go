package stock

import (
	"fmt"

	"tandem/node/engine"
)

// sequence is what the KV cache holds of one sequence. Unless the cache is unified, row r is in cell
// r % cells of its stream, so a restored sequence sums its attention in the same order as a computed one.
type sequence struct {
	rows int
	lost int // rows that a compact window had overwritten before the last cut

	// undeclared means that llama.cpp's cells do not match the rows yet. A recurrent model
	// has no valid state then.
	undeclared bool
	snapshots  int // rows by which the recurrent state can be rolled back

	// Rows from linear on have position row - shift. Both are 0 except after an image under M-RoPE.
	linear, shift int

	positions []int32 // of each row in a unified cache, in ascending order

	trail trail
}

func (m *model) appendRow(seq engine.SeqID, row, pos int) {
	s := &m.sequences[seq]
	if m.unified != nil {
		s.positions = append(s.positions, int32(pos))
	}
	if row-pos != s.shift {
		s.linear, s.shift = row, row-pos
	}
	s.rows = row + 1
}

func (m *model) checkSeq(seq engine.SeqID) error {
	if seq < 0 || int(seq) >= len(m.sequences) {
		return fmt.Errorf("sequence id %d is not in 0 to %d", seq, len(m.sequences)-1)
	}
	return nil
}

// firstIntact is the first row that all layers still hold.
func (m *model) firstIntact(seq engine.SeqID) int {
	if m.info.WindowRows == 0 {
		return 0
	}
	s := &m.sequences[seq]
	if m.unified != nil {
		if oldest := api.PosMin(m.memory, seq); oldest >= 0 {
			return max(s.lost, s.firstRowAt(oldest))
		}
		return s.rows
	}
	return max(s.lost, s.rows-m.info.WindowRows)
}

// FirstWindowRow implements engine.SharedWindows.
func (m *model) FirstWindowRow(seq engine.SeqID) int {
	if m.checkSeq(seq) != nil {
		return 0
	}
	return m.firstIntact(seq)
}

// canResume reports whether decoding and exporting can continue after the first n rows.
func (m *model) canResume(seq engine.SeqID, n int) bool {
	first := m.firstIntact(seq)
	history := max(m.info.SlidingWindow, m.options.Block)
	if m.unified != nil { // row n is a part of its own window, and llama.cpp keeps no more
		history = m.info.SlidingWindow - 1
	}
	return first == 0 || first+history <= n
}

func (m *model) clearSequence(seq engine.SeqID) {
	if m.memory != 0 {
		api.Remove(m.memory, seq, -1, -1)
	}
	if m.unified != nil {
		m.noteFreed(m.sequences[seq].rows)
	}
	m.sequences[seq] = sequence{}
}

func (m *model) Remove(seq engine.SeqID, from int) bool {
	if m.checkSeq(seq) != nil {
		return false
	}
	s := &m.sequences[seq]
	lost := m.firstIntact(seq)
	switch {
	case from <= 0 || m.memory == 0:
		m.clearSequence(seq)
		return true
	case from >= s.rows:
		return true
	case !m.canResume(seq, from), m.info.Recurrent && s.rows-from > s.snapshots:
		return false
	case m.unified != nil:
		return m.removeUnified(seq, from)
	case s.undeclared:
	case from <= s.linear: // rows of an image share a position, so llama.cpp cannot cut here
		if m.format == nil || m.info.Recurrent {
			return false
		}
		s.undeclared = true
	case m.format == nil && lost > 0 && int(api.PosMin(m.memory, seq))+m.info.SlidingWindow > from-s.shift:
		return false
	case !api.Remove(m.memory, seq, int32(from-s.shift), -1):
		return false
	}
	s.rows, s.lost, s.snapshots = from, lost, 0
	if lost > 0 && m.format != nil && !s.undeclared {
		// llama.cpp would fill the freed cells of a wrapped ring in another order. If this
		// fails, the next decode declares all cells and reports the error.
		s.undeclared = m.declare(seq, from-s.shift, ringOnly, nil) != nil
	}
	return true
}

// resume makes llama.cpp ready to append position next to seq. Under M-RoPE the rows of a tile
// share a position, so embedding rows may repeat the last one.
func (m *model) resume(seq engine.SeqID, next int, embd bool) error {
	s := &m.sequences[seq]
	lowest := s.rows - s.shift
	if embd && m.mrope {
		lowest--
	}
	switch {
	case s.undeclared && m.info.Recurrent:
		return fmt.Errorf("sequence %d has restored rows but no recurrent state", seq)
	case m.unified != nil:
		return m.resumeUnified(seq, int32(next), embd)
	case !s.undeclared && (next >= lowest || next <= 0 || m.format == nil):
		return nil
	case m.info.Recurrent: // the cells were declared as if the rows held no image
		return m.declareWithState(seq, seq, next)
	}
	return m.declareAll(seq, next, nil)
}
