package stock

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"tandem/node/engine"
)

// wholeHeadBytes is the size of what precedes llama.cpp's state of a sequence: sequence.linear and
// sequence.shift, and in a unified cache the position of each row, all as 32-bit numbers.
func (m *model) wholeHeadBytes(rows int) int {
	if m.unified != nil {
		return 4 * (2 + rows)
	}
	return 4 * 2
}

func (m *model) wholeBytes(seq engine.SeqID) int {
	return m.wholeHeadBytes(m.sequences[seq].rows) + m.storedBytes(seq, stateWhole)
}

// AppendSequence implements engine.SequenceSaver, with llama.cpp's public calls alone.
func (m *model) AppendSequence(dst []byte, seq engine.SeqID, limit int) ([]byte, error) {
	if err := m.checkSeq(seq); err != nil {
		return nil, err
	}
	size := m.wholeBytes(seq)
	if size > limit {
		return nil, nil
	}
	s := &m.sequences[seq]
	state := slices.Grow(dst, size)
	for _, word := range slices.Concat([]int32{int32(s.linear), int32(s.shift)}, s.positions) {
		state = binary.LittleEndian.AppendUint32(state, uint32(word))
	}
	state = state[:len(dst)+size]
	if err := m.storeState(state[len(dst)+m.wholeHeadBytes(s.rows):], seq, stateWhole); err != nil {
		return nil, fmt.Errorf("llama: sequence export: %w", err)
	}
	return state, nil
}

// ImportSequence implements engine.SequenceSaver.
func (m *model) ImportSequence(seq engine.SeqID, tokens int, state []byte) error {
	if err := m.checkSeq(seq); err != nil {
		return err
	}
	m.clearSequence(seq)
	if tokens < 1 || tokens > m.info.Context || len(state) <= m.wholeHeadBytes(tokens) {
		return fmt.Errorf("llama: sequence import: %d bytes are no state of %d tokens in a context of %d", len(state), tokens, m.info.Context)
	}
	head := make([]int32, m.wholeHeadBytes(tokens)/4)
	for i := range head {
		head[i] = int32(binary.LittleEndian.Uint32(state[4*i:]))
	}
	m.pages.Reserve(seq, tokens)
	if err := m.loadState(state[4*len(head):], seq, stateWhole); err != nil {
		m.clearSequence(seq)
		return fmt.Errorf("llama: sequence import: %w", err)
	}
	m.sequences[seq] = sequence{rows: tokens, linear: int(head[0]), shift: int(head[1]), positions: head[2:]}
	return nil
}

// wholeProbeTokens is the length of the sequence that enableWhole restores. Compressed caches
// write a row only for every few tokens.
const wholeProbeTokens = 18

// enableWhole lets a model whose rows cannot be moved save whole sequences, if a restored sequence
// continues like the original.
func (m *model) enableWhole() error {
	if m.isSlice() {
		return errors.New("a rewritten slice does not save whole sequences")
	}
	if m.info.Context <= wholeProbeTokens {
		return errors.New("the context is too short")
	}
	m.clearSequence(0)
	if err := m.probe(0, 0, sampleTokens, 1); err != nil {
		return err
	}
	short := m.wholeBytes(0)
	if err := m.probe(0, sampleTokens, wholeProbeTokens, 1); err != nil {
		return err
	}
	long := m.wholeBytes(0)
	if err := m.checkWhole(long); err != nil {
		return err
	}
	m.info.Whole = engine.WholeStates{Bytes: short, TokenBytes: max(1, (long-short)/(wholeProbeTokens-sampleTokens))}
	// llama.cpp loads a state only into a cache with the same streams, types and sizes.
	m.info.Engine += fmt.Sprintf(", states of build %s, %d streams, %s, %d and %d bytes", buildID(), m.streams(), m.info.KVType, short, long)
	return nil
}

// checkWhole restores sequence 0 over another text in the last sequence, and compares how both continue.
func (m *model) checkWhole(size int) error {
	state, err := m.AppendSequence(nil, 0, size)
	if err != nil {
		return err
	}
	want, err := m.continueProbe(0)
	if err != nil {
		return err
	}
	last := engine.SeqID(m.info.Sequences - 1)
	m.clearSequence(0)
	m.clearSequence(last) // an earlier check may have used it
	if err := m.probe(last, 0, wholeProbeTokens, 2); err != nil {
		return err
	}
	if err := m.ImportSequence(last, wholeProbeTokens, state); err != nil {
		return err
	}
	got, err := m.continueProbe(last)
	if err == nil && !got.near(want) {
		err = errors.New("a restored sequence continues differently from the original")
	}
	return err
}

// continueProbe returns the result of one more token.
func (m *model) continueProbe(seq engine.SeqID) (snapshot, error) {
	rows := m.sequences[seq].rows
	if err := m.probe(seq, rows, rows+1, 1); err != nil {
		return snapshot{}, err
	}
	logits, err := m.probeResult()
	return snapshot{logits: logits}, err
}
