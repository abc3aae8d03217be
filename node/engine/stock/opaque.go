package stock

import (
	"encoding/binary"
	"errors"
	"fmt"

	"tandem/node/engine"
)

// An opaque state is sequence.linear and sequence.shift as 32-bit numbers, followed by what
// llama.cpp saves of the memory that it cannot cut. The attention rows stay in the sequence.
const opaqueHeadBytes = 8

// StateSize implements engine.OpaqueCheckpointer.
func (m *model) StateSize(seq engine.SeqID) (int, error) {
	if err := m.checkSeq(seq); err != nil {
		return 0, err
	}
	return opaqueHeadBytes + m.storedBytes(seq, statePartial), nil
}

func (m *model) exportOpaque(seq engine.SeqID, dst []byte) error {
	if size, err := m.StateSize(seq); err != nil {
		return err
	} else if len(dst) != size {
		return fmt.Errorf("llama: state export: %d bytes, want %d", len(dst), size)
	}
	s, raw := &m.sequences[seq], dst[opaqueHeadBytes:]
	binary.LittleEndian.PutUint32(dst, uint32(s.linear))
	binary.LittleEndian.PutUint32(dst[4:], uint32(s.shift))
	if err := m.storeState(raw, seq, statePartial); err != nil {
		return fmt.Errorf("llama: state export: %w", err)
	}
	return nil
}

// importOpaque empties seq if it fails.
func (m *model) importOpaque(seq engine.SeqID, tokens int, state []byte) error {
	if err := m.checkSeq(seq); err != nil {
		return err
	}
	if err := m.rewind(seq, tokens, state); err != nil {
		m.clearSequence(seq)
		return fmt.Errorf("llama: state import: %w", err)
	}
	return nil
}

func (m *model) rewind(seq engine.SeqID, tokens int, state []byte) error {
	s := &m.sequences[seq]
	if len(state) <= opaqueHeadBytes || tokens < 1 || tokens > s.rows {
		return fmt.Errorf("a state of %d bytes after %d tokens does not fit %d rows", len(state), tokens, s.rows)
	}
	linear, shift := int32(binary.LittleEndian.Uint32(state)), int32(binary.LittleEndian.Uint32(state[4:]))
	if err := m.loadState(state[opaqueHeadBytes:], seq, statePartial); err != nil {
		return err
	}
	if !api.Remove(m.memory, seq, int32(tokens)-shift, -1) {
		return errors.New("llama.cpp could not drop the rows after the state")
	}
	s.rows, s.linear, s.shift, s.snapshots = tokens, int(linear), int(shift), 0
	s.positions = s.positions[:min(tokens, len(s.positions))]
	return nil
}

// checkRewind rewinds sequence 0 over another text, and compares how it continues with a
// sequence that was never rewound.
func (m *model) checkRewind() error {
	const other = 9 // tokens; more than llama.cpp could roll back without the state
	if m.info.Context < sampleTokens+other {
		return errors.New("the context is too short")
	}
	m.clearSequence(0)
	if err := m.probe(0, 0, sampleTokens, 1); err != nil {
		return err
	}
	size, _ := m.StateSize(0) // every model has this sequence
	state := make([]byte, size)
	if err := m.exportOpaque(0, state); err != nil {
		return err
	}
	want, err := m.continueProbe(0)
	if err != nil {
		return err
	}
	if err := m.probe(0, sampleTokens+1, sampleTokens+other, 2); err != nil {
		return err
	}
	if err := m.importOpaque(0, sampleTokens, state); err != nil {
		return err
	}
	got, err := m.continueProbe(0)
	if err == nil && !got.near(want) {
		err = errors.New("a rewound sequence continues differently from the original")
	}
	return err
}

// enableOpaque gives a recurrent model whose state cannot be parsed checkpoints in its slots.
func (m *model) enableOpaque() {
	if !m.info.Recurrent || m.isSlice() {
		return
	}
	if err := m.checkRewind(); err != nil {
		m.info.Warnings = append(m.info.Warnings, "it has no checkpoints in its slots, so a prompt must repeat a whole earlier response: "+err.Error())
		return
	}
	m.info.OpaqueState = true
}
