package enginetest

import (
	"encoding/binary"

	"tandem/node/engine"
)

// A fake whole-sequence state has Options.Whole.Bytes of padding, and then for each row its token and
// value, padded to Whole.TokenBytes.
const wholeRowBytes = 12

// AppendSequence implements engine.SequenceSaver.
func (b *Backend) AppendSequence(dst []byte, seq engine.SeqID, limit int) ([]byte, error) {
	b.own("AppendSequence")
	defer b.release()
	rows := b.mu.kv.sequences[seq]
	if b.info.Whole.TokenBytes < wholeRowBytes || len(rows) == 0 {
		return nil, b.faultLocked("AppendSequence(%d): %w", seq, errRows)
	}
	if b.info.Whole.At(len(rows)) > limit {
		return nil, nil
	}
	state := make([]byte, b.info.Whole.At(len(rows)))
	for i, r := range rows {
		at := state[b.info.Whole.At(i):]
		binary.LittleEndian.PutUint32(at, uint32(r.token))
		binary.LittleEndian.PutUint64(at[4:], r.value)
	}
	return append(dst, state...), nil
}

// ImportSequence implements engine.SequenceSaver. It counts as an import for Options.FailImport.
func (b *Backend) ImportSequence(seq engine.SeqID, tokens int, state []byte) error {
	b.own("ImportSequence")
	defer b.release()
	if err := b.failImport(seq); err != nil {
		return err
	}
	c := &b.mu.kv
	c.truncate(seq, 0)
	if len(state) != b.info.Whole.At(tokens) {
		return b.faultLocked("ImportSequence(%d, %d, %d bytes): %w", seq, tokens, len(state), errRows)
	}
	for i := range tokens {
		at := state[b.info.Whole.At(i):]
		r := row{token: engine.Token(binary.LittleEndian.Uint32(at)), pos: i, value: binary.LittleEndian.Uint64(at[4:]), cell: c.newCell()}
		c.sequences[seq] = append(c.sequences[seq], r)
	}
	return nil
}
