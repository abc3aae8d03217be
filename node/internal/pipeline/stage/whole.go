package stage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

// lengthBytes precede a stored whole-sequence state; see engine.Checkpoint.
const lengthBytes = 8

// noSequence is request.seq of a backlog that needs no rows.
const noSequence = -1

// wholeState is a snapshot of a whole sequence that waits for its OpSave.
type wholeState struct {
	snapshot
	seq engine.SeqID
}

// takeWhole exports a sequence, unless the states that wait for the prefix cache would exceed its limit.
// Without a state from each stage, a lookup does not find the checkpoint.
func (x *executor) takeWhole(f *wire.Frame) error {
	if x.saver == nil {
		return errNoState
	}
	x.wholes = slices.Delete(x.wholes, 0, max(0, len(x.wholes)+1-snapshotsMax))
	room := x.cache.WholeStateLimit() - lengthBytes
	for _, waiting := range x.wholes {
		room -= len(waiting.state)
	}
	for _, r := range x.backlog {
		for _, saving := range r.saves {
			room -= len(saving.state)
		}
	}
	state, err := x.saver.AppendSequence(make([]byte, lengthBytes), f.Seq, room)
	if err != nil {
		x.env.Log.Warn("a stage could not export a sequence for the prefix cache", "error", err)
	}
	if state != nil {
		binary.LittleEndian.PutUint64(state, uint64(len(state)-lengthBytes))
		x.wholes = append(x.wholes, wholeState{snapshot{f.State, len(x.held[f.Seq]), state}, f.Seq})
	}
	return nil
}

// queueWhole adds a state to the backlog, behind the blocks that link it to its tokens.
func (x *executor) queueWhole(r *request, f *wire.Frame) {
	i := slices.IndexFunc(x.wholes, func(s wholeState) bool { return s.id == f.State })
	if i < 0 {
		return
	}
	s := x.wholes[i]
	x.wholes = slices.Delete(x.wholes, i, i+1)
	if x.queueExport(r, s.seq, 0, s.pos) {
		r.seq = noSequence
		r.saves = append(r.saves, save{snapshot: s.snapshot, transient: f.Transient})
	}
}

// restoreWhole replaces a sequence by the state that the prefix cache has for a request.
func (x *executor) restoreWhole(ctx context.Context, f *wire.Frame) error {
	if x.saver == nil {
		return errNoState
	}
	x.cut(f.Seq, 0)
	r, err := x.restoring(f.Handle, 0, f.To)
	if err != nil {
		return err
	}
	state, err := r.readWhole(ctx)
	if err != nil {
		return err
	}
	if err := x.saver.ImportSequence(f.Seq, f.To, state); err != nil {
		return err
	}
	x.held[f.Seq] = append(x.held[f.Seq], r.tokens[:f.To]...)
	return r.endRestore(ctx)
}

func (r *request) readWhole(ctx context.Context) (state []byte, err error) {
	for n := 0; state == nil || n < len(state); r.rows = r.rows[1:] {
		if err := r.awaitRows(ctx); err != nil {
			return nil, err
		}
		part := r.rows[0].Data
		if tokens := r.rows[0].Tokens; tokens > 0 { // a block that only links
			r.restored += tokens
			continue
		}
		if state == nil {
			if len(part) < lengthBytes {
				return nil, errors.New("a stored state has no length")
			}
			length := binary.LittleEndian.Uint64(part)
			if length == 0 || length > uint64(block.WholeStateBytesMax) {
				return nil, fmt.Errorf("a stored state claims to have %d bytes", length)
			}
			state = make([]byte, length)
			part = part[lengthBytes:]
		}
		n += copy(state[n:], part)
	}
	return state, nil
}
