package stock

import (
	"cmp"
	"errors"
	"slices"

	"tandem/node/engine"
)

// In a unified cache all sequences share one stream, and llama.cpp chooses the cell of each row.
// The driver keeps only each row's position, and asks for the cells when it moves rows. It does so
// through a scratch sequence, which is empty between calls.
//
// A cell may belong to several sequences. That of a sliding-window layer is reused as soon as it
// has left the window of its only sequence, so those are never shared.

// unifiedCache is nil in a model that has a stream for each sequence.
type unifiedCache struct {
	scratch engine.SeqID
	caches  [][]*tensor // the tensors of each of stateFormat.caches
	gaps    gaps
}

// isWindow reports whether a cache is that of the sliding-window layers.
func (m *model) isWindow(cache int) bool {
	return m.info.WindowRows > 0 && cache == len(m.unified.caches)-1
}

// firstRowAt is the first row whose position is at least pos.
func (s *sequence) firstRowAt(pos int32) int {
	row, _ := slices.BinarySearch(s.positions, pos)
	return row
}

// nextPosition follows the last row.
func (s *sequence) nextPosition() int32 {
	if len(s.positions) == 0 {
		return 0
	}
	return s.positions[len(s.positions)-1] + 1
}

// adoptScratch gives seq the cells of the scratch sequence, and its recurrent state.
func (m *model) adoptScratch(seq engine.SeqID) {
	api.Share(m.memory, m.unified.scratch, seq, -1, -1)
	api.Remove(m.memory, m.unified.scratch, -1, -1)
}

// occupy gives seq cells for further rows, whose contents are undefined. So is its recurrent state.
func (m *model) occupy(seq engine.SeqID, positions []int32) error {
	s := &m.sequences[seq]
	for piece := range slices.Chunk(positions, m.info.MicroBatch) { // a window has room for no more at once
		cells := slices.Repeat([][]int32{piece}, len(m.format.caches))
		if err := m.loadCells(m.unified.scratch, cells, int(piece[len(piece)-1]), nil); err != nil {
			return err
		}
		m.adoptScratch(seq)
		s.positions = append(s.positions, piece...)
		s.rows = len(s.positions)
	}
	return nil
}

// setState replaces the recurrent state of seq.
func (m *model) setState(seq engine.SeqID, state []byte) error {
	s := &m.sequences[seq]
	if err := m.loadCells(m.unified.scratch, make([][]int32, len(m.format.caches)), int(s.nextPosition()-1), state); err != nil {
		return err
	}
	m.adoptScratch(seq)
	s.undeclared = false
	return nil
}

// dropFrom removes the rows from a position on. A recurrent state is undefined afterwards.
func (m *model) dropFrom(seq engine.SeqID, pos int32) {
	s := &m.sequences[seq]
	if m.info.Recurrent { // llama.cpp would refuse the cut
		api.Share(m.memory, seq, m.unified.scratch, 0, pos)
		api.Remove(m.memory, seq, -1, -1)
		m.adoptScratch(seq)
	} else {
		api.Remove(m.memory, seq, pos, -1)
	}
	m.noteFreed(s.rows - s.firstRowAt(pos))
	s.rows = s.firstRowAt(pos)
	s.positions = s.positions[:s.rows]
	s.snapshots = 0
}

// rewrite moves the rows from start on, which is the first of its position, to the lowest free
// cells, and gives them these positions. Later rows are dropped, and a recurrent state is undefined.
func (m *model) rewrite(seq engine.SeqID, start int, positions []int32) error {
	s, end := &m.sequences[seq], start+len(positions)
	before, err := m.locate(seq, start, end)
	if err != nil {
		return err
	}
	s.lost = m.firstIntact(seq)
	if start < s.rows {
		m.dropFrom(seq, s.positions[start])
	}
	if err := m.occupy(seq, positions); err != nil {
		return err
	}
	after, err := m.locate(seq, start, end)
	if err == nil {
		m.moveRows(before, after)
	}
	return err
}

// rewriteKeepingState is rewrite for all rows from start on.
func (m *model) rewriteKeepingState(seq engine.SeqID, start int, positions []int32) error {
	if !m.info.Recurrent || m.sequences[seq].undeclared {
		return m.rewrite(seq, start, positions)
	}
	return withSparse(m.info.StateBytes, nil, func(state []byte) error {
		if err := m.saveState(seq, state); err != nil {
			return err
		}
		if err := m.rewrite(seq, start, positions); err != nil {
			return err
		}
		return m.setState(seq, state)
	})
}

// cut keeps the first n rows. llama.cpp cuts by position, which the rows of an image share.
func (m *model) cut(seq engine.SeqID, n int) error {
	s := &m.sequences[seq]
	if n >= s.rows {
		return nil
	}
	start := s.firstRowAt(s.positions[n])
	return m.rewrite(seq, start, slices.Clone(s.positions[start:n]))
}

func (m *model) removeUnified(seq engine.SeqID, from int) bool {
	s := &m.sequences[seq]
	pos := s.positions[from]
	if s.firstRowAt(pos) < from {
		if m.format == nil || m.info.Recurrent {
			return false
		}
		if m.cut(seq, from) != nil {
			m.clearSequence(seq)
			return false
		}
		return true
	}
	if !api.Remove(m.memory, seq, pos, -1) {
		return false
	}
	m.noteFreed(s.rows - from)
	s.rows = from
	s.positions = s.positions[:from]
	s.snapshots = 0
	return true
}

func (m *model) exportUnified(seq engine.SeqID, rows engine.Rows, from int) error {
	var cells [][]int32
	var err error
	withoutWaiting(func() { cells, err = m.locate(seq, from, from+rows.Tokens) })
	if err == nil {
		m.transfer(toHost, m.inCells(cells, from), from, []engine.Rows{rows})
	}
	return err
}

func (m *model) importUnified(seq engine.SeqID, from, to int, blocks []engine.Rows) error {
	if err := m.cut(seq, from); err != nil {
		return err
	}
	s := &m.sequences[seq]
	positions := make([]int32, to-from)
	for i := range positions {
		positions[i] = s.nextPosition() + int32(i)
	}
	if err := m.occupy(seq, positions); err != nil {
		return err
	}
	cells, err := m.locate(seq, from, to)
	if err != nil {
		return err
	}
	m.transfer(toDevice, m.inCells(cells, from), from, blocks)
	s.undeclared = m.info.Recurrent
	s.trail = trail{}
	return nil
}

// shareUnified makes dst, which may be src, hold the first n rows of src. In sliding-window layers
// it gets a copy of the last keep of them. A recurrent state is undefined afterwards.
func (m *model) shareUnified(src, dst engine.SeqID, n, keep int) error {
	if src != dst {
		source := m.sequences[src]
		end := source.firstRowAt(source.positions[n-1] + 1)
		m.clearSequence(dst)
		api.Share(m.memory, src, dst, 0, source.positions[n-1]+1)
		m.sequences[dst] = sequence{rows: end, positions: slices.Clone(source.positions[:end]), trail: m.copyTrail(src, dst, n)}
	}
	s := &m.sequences[dst]
	s.undeclared = m.info.Recurrent
	if err := m.cut(dst, n); err != nil || m.info.WindowRows == 0 {
		return err
	}
	if err := m.rewriteWindow(dst, max(0, n-max(keep, 1))); err != nil { // llama.cpp takes the sequence's end from the window
		return err
	}
	s.lost = max(0, n-keep)
	return nil
}

// rewriteWindow gives the rows of seq from first on free cells of their own in the sliding-window layers,
// and drops earlier ones there.
func (m *model) rewriteWindow(seq engine.SeqID, first int) error {
	s, window := &m.sequences[seq], len(m.unified.caches)-1
	before, err := m.locate(seq, first, s.rows)
	if err != nil {
		return err
	}
	cells := make([][]int32, window+1)
	cells[window] = s.positions[first:]
	if err := m.loadCells(seq, cells, 0, nil); err != nil {
		return err
	}
	after, err := m.locate(seq, first, s.rows)
	if err == nil {
		m.moveRows(before, after)
	}
	return err
}

func (m *model) copyUnified(src, dst engine.SeqID, n int) error {
	source := m.sequences[src]
	if err := m.shareUnified(src, dst, n, min(m.info.SlidingWindow, n-m.firstIntact(src))); err != nil {
		return err
	}
	if !m.info.Recurrent || n < source.rows || source.undeclared {
		return nil
	}
	return withSparse(m.info.StateBytes, nil, func(state []byte) error {
		if err := m.saveState(src, state); err != nil {
			return err
		}
		return m.setState(dst, state)
	})
}

// resumeUnified makes llama.cpp accept position next. Imported rows were numbered as if they held no
// image, so under M-RoPE the last ones may lie beyond it. Keys are stored with RoPE applied, and
// their positions only matter for masks.
func (m *model) resumeUnified(seq engine.SeqID, next int32, embd bool) error {
	s := &m.sequences[seq]
	lowest := s.nextPosition()
	if embd && m.mrope {
		lowest--
	}
	if next >= lowest || next <= 0 || m.format == nil {
		return nil
	}
	start := s.firstRowAt(next)
	return m.rewriteKeepingState(seq, start, slices.Repeat([]int32{next - 1}, s.rows-start))
}

// learnCaches assigns the tensors to the caches of a state, from the sample in sequence 0.
func (m *model) learnCaches() error {
	if len(m.tensors) == 0 || m.info.WindowRows > 0 && (m.mrope || m.info.Recurrent) {
		return errors.New("its state cannot be moved within a shared pool; set both --ctx and --parallel")
	}
	f := m.format
	_, places := f.encode(nil, slices.Repeat([][]int32{make([]int32, sampleTokens)}, len(f.caches)), 0)
	return withSparse(api.StateSize(m.ctx, 0, stateWhole), nil, func(raw []byte) error {
		accesses, err := divert(m.tensors, raw, nil, func() { api.GetState(m.ctx, raw, len(raw), 0, stateWhole) })
		if err != nil {
			return err
		}
		slices.SortFunc(accesses, func(a, b access) int { return cmp.Compare(a.place.from, b.place.from) })
		if !slices.EqualFunc(accesses, places, func(a access, place gap) bool { return a.place == place }) {
			return errFormat
		}
		for _, cache := range f.caches {
			var tensors []*tensor
			for _, a := range accesses[:len(cache.rows)] {
				tensors = append(tensors, a.tensor)
			}
			accesses = accesses[len(cache.rows):]
			m.unified.caches = append(m.unified.caches, tensors)
		}
		return nil
	})
}
