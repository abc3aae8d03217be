package worker

import (
	"runtime/debug"
	"slices"

	"tandem/node/engine"
)

// A whole-sequence state crosses the shared memory in pieces, because that memory never shrinks.
// From is the offset of a piece, and the worker holds the state between the calls.

func (b *backend) AppendSequence(dst []byte, seq engine.SeqID, limit int) ([]byte, error) {
	r, err := b.call(&request{Op: opExportSequence, Seq: seq, To: limit})
	if err != nil || r.Size == 0 {
		return nil, err
	}
	state := slices.Grow(dst, r.Size)[:len(dst)+r.Size]
	for from := 0; from < r.Size; from += importBytes {
		if err := b.transfer(&request{Op: opReadSequence, From: from}, nil, piece(state[len(dst):], from)); err != nil {
			return nil, err
		}
	}
	return state, nil
}

func (b *backend) ImportSequence(seq engine.SeqID, tokens int, state []byte) (err error) {
	for from := 0; from < len(state) && err == nil; from += importBytes {
		err = b.transfer(&request{Op: opWriteSequence, From: from, To: len(state)}, piece(state, from), nil)
	}
	if err == nil {
		_, err = b.call(&request{Op: opImportSequence, Seq: seq, To: tokens})
	}
	if err != nil {
		b.Remove(seq, 0)
	}
	return err
}

func piece(state []byte, from int) []byte { return state[from:min(from+importBytes, len(state))] }

// moveSequence handles the calls above.
func (s *server) moveSequence(b engine.SequenceSaver, q *request, r *response) (err error) {
	switch q.Op {
	case opExportSequence:
		s.sequence, err = b.AppendSequence(nil, q.Seq, q.To)
		r.Size = len(s.sequence)
	case opReadSequence:
		if n := copy(s.memory.bytes(q.Out), s.sequence[q.From:]); q.From+n == len(s.sequence) {
			s.dropSequence()
		}
	case opWriteSequence:
		if q.From == 0 {
			s.sequence = make([]byte, q.To)
		}
		copy(s.sequence[q.From:], s.memory.bytes(q.In))
	default:
		err = b.ImportSequence(q.Seq, q.To, s.sequence)
		s.dropSequence()
	}
	return err
}

// dropSequence returns a large state to the system at once: an idle worker collects no garbage.
func (s *server) dropSequence() {
	large := len(s.sequence) > importBytes
	s.sequence = nil
	if large {
		debug.FreeOSMemory()
	}
}
