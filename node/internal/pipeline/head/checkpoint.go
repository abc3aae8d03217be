package head

import (
	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

// lookupRounds bounds the search for a checkpoint that all stages have.
const lookupRounds = 16

// TicketBytes implements engine.RemoteCheckpointer. A state's ticket names a snapshot on the
// stages, and the request from whose prefix cache it is restored, if any.
func (b *Backend) TicketBytes() int { return ticketBytes }

// ExportState has every stage take a snapshot, and free the one whose ticket is overwritten.
func (b *Backend) ExportState(seq engine.SeqID, dst []byte) error {
	_, replaced, err := parseTicket(dst)
	if err != nil {
		return err
	}
	id := b.handles.Add(1)
	copy(dst, ticket(0, id))
	b.post(&wire.Frame{Op: wire.OpSnapshot, Seq: seq, State: id, Handle: replaced})
	return nil
}

// ImportState implements engine.Checkpointer.
func (b *Backend) ImportState(seq engine.SeqID, tokens int, state []byte) error {
	return b.rewind(&wire.Frame{Op: wire.OpRewind, Seq: seq, To: tokens}, state)
}

// rewind completes a frame with the ticket of a state, and applies it.
func (b *Backend) rewind(f *wire.Frame, state []byte) (err error) {
	if f.Handle, f.State, err = parseTicket(state); err == nil {
		err = b.roundTrip(f)
	}
	if b.slots[f.Seq] = (slot{f.To, f.To}); err != nil {
		b.Remove(f.Seq, 0)
	}
	return err
}

// Checkpoint implements engine.CheckpointStream. Each stage lowers the position to one that it
// has, until a round changes nothing. That waits for the steps in flight, because the
// checkpoint may be one that another request has just saved.
func (k *blocks) Checkpoint(most int) (pos, shared int) {
	k.stateSent = false
	for round := 0; round < lookupRounds && most > 0; round++ {
		f, err := k.backend.exchange(&wire.Frame{Op: wire.OpLookup, Handle: k.handle, To: most, End: most})
		if err != nil {
			break
		}
		if shared = max(shared, f.End); f.To >= most {
			return most, shared
		}
		most = f.To
	}
	return 0, shared
}

// SaveState implements engine.CheckpointStream.
func (k *blocks) SaveState(c engine.Checkpoint, _ int) (next int) {
	if _, id, err := parseTicket(c.State[max(0, len(c.State)-ticketBytes):]); err == nil && k.backend.noCache == "" {
		k.backend.post(&wire.Frame{Op: wire.OpSave, Handle: k.handle, State: id, Transient: c.Transient})
	}
	return len(c.State)
}
