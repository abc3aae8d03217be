package stock

import (
	"errors"
	"fmt"

	"tandem/node/engine"
)

var (
	errNoRows  = errors.New("the KV rows of this model cannot be moved")
	errNoState = errors.New("this model has no recurrent state that can be moved")

	errNotSaved = errors.New("llama.cpp could not save the sequence")
)

// access runs an operation on the rows or the state of seq.
func (m *model) access(name string, seq engine.SeqID, f func(*sequence) error) error {
	err := m.checkSeq(seq)
	if err == nil && m.format == nil {
		err = errNoRows
	}
	if err == nil {
		err = f(&m.sequences[seq])
	}
	if err != nil {
		return fmt.Errorf("llama: %s: %w", name, err)
	}
	return nil
}

// change is access that empties seq if it fails.
func (m *model) change(name string, seq engine.SeqID, f func(*sequence) error) error {
	m.drain()
	err := m.access(name, seq, f)
	if err != nil {
		m.Remove(seq, 0)
	}
	return err
}

func (m *model) overwritten(seq engine.SeqID) error {
	return fmt.Errorf("the sliding-window rows before position %d were overwritten", m.firstIntact(seq))
}

func (m *model) Export(seq engine.SeqID, from, to int, dst []byte) error {
	return m.access("export", seq, func(s *sequence) error {
		switch size := m.info.KV.Bytes(); {
		case size == 0:
			return errNoRows
		case from < 0 || from >= to || to > s.rows:
			return fmt.Errorf("positions %d to %d are not among the sequence's %d", from, to, s.rows)
		case len(dst) != (to-from)*size:
			return fmt.Errorf("%d bytes for %d tokens, want %d each", len(dst), to-from, size)
		case from < m.firstIntact(seq):
			return m.overwritten(seq)
		}
		if m.overlap.writes(seq, to) {
			m.drain()
		}
		if len(m.tensors) == 0 {
			clear(dst)
		}
		rows := engine.Rows{Tokens: to - from, Data: dst}
		if m.unified != nil {
			return m.exportUnified(seq, rows, from)
		}
		m.transfer(toHost, inStream(seq, to), from, []engine.Rows{rows})
		return nil
	})
}

// Import only copies rows. In a stream of their own, their cells are declared once, by the next Decode or ImportState.
// A hybrid model, which cannot Remove, may hold more than from rows; those are replaced.
func (m *model) Import(seq engine.SeqID, from int, blocks []engine.Rows) error {
	return m.change("import", seq, func(s *sequence) error {
		size, to := m.info.KV.Bytes(), from
		for _, b := range blocks {
			if b.Tokens < 1 || b.Tokens > m.info.Context || len(b.Data) != b.Tokens*size {
				return fmt.Errorf("%d bytes for %d tokens, want %d each", len(b.Data), b.Tokens, size)
			}
			to += b.Tokens
		}
		switch {
		case size == 0:
			return errNoRows
		case from < 0 || to <= from || to > m.info.Context:
			return fmt.Errorf("positions %d to %d are not within the context of %d", from, to, m.info.Context)
		case from == 0:
			m.clearSequence(seq)
		case from > s.rows || from < s.rows && !m.info.Recurrent:
			return fmt.Errorf("rows from position %d do not follow the sequence's %d", from, s.rows)
		}
		if m.unified != nil {
			return m.importUnified(seq, from, to, blocks)
		}
		m.pages.Reserve(seq, to)
		m.transfer(toDevice, inStream(seq, to), from, blocks)
		*s = sequence{rows: to, lost: s.lost, undeclared: true}
		return nil
	})
}

// Copy includes the recurrent state if n is all of src. Otherwise ImportState must follow.
func (m *model) Copy(src, dst engine.SeqID, n int) error {
	if src == dst {
		return fmt.Errorf("llama: copy: sequence %d is both source and destination", src)
	}
	return m.change("copy", dst, func(s *sequence) error {
		if err := m.checkSeq(src); err != nil {
			return err
		}
		source := m.sequences[src]
		if n < 1 || n > source.rows {
			return fmt.Errorf("%d positions of a sequence of %d", n, source.rows)
		}
		if !m.canResume(src, n) {
			return m.overwritten(src)
		}
		if m.unified != nil {
			return m.copyUnified(src, dst, n)
		}
		m.pages.Reserve(dst, n)
		for _, t := range m.tensors {
			copyRows(t, src, dst, min(n, t.cells()))
		}
		*s = sequence{rows: n, lost: m.firstIntact(src), undeclared: true, trail: m.copyTrail(src, dst, n)}
		if !m.info.Recurrent || n < source.rows || source.undeclared {
			return nil
		}
		return m.declareWithState(src, dst, n-source.shift)
	})
}

// KeepFullAttention implements engine.WindowRefiller.
func (m *model) KeepFullAttention(src, dst engine.SeqID, n int) error {
	return m.change("window refill", dst, func(s *sequence) error {
		if err := m.checkSeq(src); err != nil {
			return err
		}
		if m.info.WindowRows == 0 {
			return errors.New("the model has no compact sliding window")
		}
		if rows := m.sequences[src].rows; n < 1 || n > rows {
			return fmt.Errorf("%d positions of a sequence of %d", n, rows)
		}
		if m.unified != nil {
			return m.shareUnified(src, dst, n, 0)
		}
		m.pages.Reserve(dst, n)
		for _, t := range m.tensors {
			if src != dst && t.cells() > m.info.WindowRows {
				copyRows(t, src, dst, n)
			}
		}
		*s = sequence{rows: n, lost: n, undeclared: true}
		return nil
	})
}

// declareWithState declares the rows of dst with the recurrent state of src, which may be dst.
func (m *model) declareWithState(src, dst engine.SeqID, next int) error {
	return withSparse(m.info.StateBytes, nil, func(state []byte) error {
		if err := m.ExportState(src, state); err != nil {
			return err
		}
		return m.declareAll(dst, next, state)
	})
}

func (m *model) checkStateSize(state []byte) error {
	if m.info.StateBytes == 0 {
		return errNoState
	}
	if len(state) != m.info.StateBytes {
		return fmt.Errorf("the state has %d bytes, want %d", len(state), m.info.StateBytes)
	}
	return nil
}

func (m *model) ExportState(seq engine.SeqID, dst []byte) error {
	if m.info.OpaqueState {
		return m.exportOpaque(seq, dst)
	}
	return m.access("state export", seq, func(s *sequence) error {
		if err := m.checkStateSize(dst); err != nil {
			return err
		}
		if s.rows == 0 || s.undeclared {
			return fmt.Errorf("sequence %d has no recurrent state", seq)
		}
		return m.saveState(seq, dst)
	})
}

func (m *model) ImportState(seq engine.SeqID, tokens int, state []byte) error {
	if m.info.OpaqueState {
		return m.importOpaque(seq, tokens, state)
	}
	return m.change("state import", seq, func(s *sequence) error {
		if err := m.checkStateSize(state); err != nil {
			return err
		}
		if tokens < 1 || tokens > m.info.Context || len(m.tensors) > 0 && tokens > s.rows {
			return fmt.Errorf("a state after %d tokens does not fit %d rows in a context of %d", tokens, s.rows, m.info.Context)
		}
		if m.unified != nil {
			if err := m.cut(seq, tokens); err != nil {
				return err
			}
			m.dropFrom(seq, s.nextPosition()) // llama.cpp forgets a pending rollback
			return m.setState(seq, state)
		}
		s.rows = tokens
		return m.declareAll(seq, tokens, state)
	})
}

// withRawState lends f a sequence in llama.cpp's own format.
func (m *model) withRawState(seq engine.SeqID, flags uint32, f func([]byte) error) error {
	return withSparse(api.StateSize(m.ctx, seq, flags), nil, func(raw []byte) error {
		if api.GetState(m.ctx, raw, len(raw), seq, flags) != len(raw) {
			return errNotSaved
		}
		return f(raw)
	})
}
