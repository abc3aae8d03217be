package head

import (
	"encoding/binary"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

var _ engine.SequenceSaver = (*Backend)(nil)

// AppendSequence has every stage export its layers of a sequence, and appends a ticket for that. Each
// stage applies its own limit.
func (b *Backend) AppendSequence(dst []byte, seq engine.SeqID, _ int) ([]byte, error) {
	if b.noCache != "" {
		return nil, nil
	}
	id := b.handles.Add(1)
	b.post(&wire.Frame{Op: wire.OpSnapshot, Whole: true, Seq: seq, State: id})
	return append(dst, ticket(0, id)...), nil
}

// ImportSequence has every stage restore its layers from its own prefix cache.
func (b *Backend) ImportSequence(seq engine.SeqID, tokens int, state []byte) error {
	return b.rewind(&wire.Frame{Op: wire.OpRewind, Whole: true, Seq: seq, To: tokens}, state)
}

// storedTicket is a ticket in the form in which the engine expects a state from the prefix cache.
func (b *Backend) storedTicket(handle, id uint64) []byte {
	var stored []byte
	if b.info.Whole.Used() {
		stored = binary.LittleEndian.AppendUint64(nil, ticketBytes)
	}
	return append(stored, ticket(handle, id)...)
}
