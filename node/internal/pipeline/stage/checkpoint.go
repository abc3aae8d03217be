package stage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

const (
	// snapshotsMax per slot is more than the head's engine refers to.
	snapshotsMax = 4
	// lookupGrace lets a lookup find the checkpoints that earlier frames are saving.
	lookupGrace = 200 * time.Millisecond
)

// snapshot is the recurrent state of this stage's layers after pos tokens. It is immutable.
type snapshot struct {
	id    uint64
	pos   int
	state []byte
}

// save is a snapshot on its way into the prefix cache.
type save struct {
	snapshot
	transient bool
	offset    int
}

var errNoState = errors.New("these layers have no recurrent state")

func (x *executor) findSnapshot(seq engine.SeqID, id uint64) (snapshot, bool) {
	if i := slices.IndexFunc(x.snapshots[seq], func(s snapshot) bool { return s.id == id }); i >= 0 {
		return x.snapshots[seq][i], true
	}
	return snapshot{}, false
}

func (x *executor) addSnapshot(seq engine.SeqID, s snapshot) {
	all := append(x.snapshots[seq], s)
	x.snapshots[seq] = slices.Delete(all, 0, max(0, len(all)-snapshotsMax))
}

func (x *executor) takeSnapshot(f *wire.Frame) error {
	if x.states == nil {
		return errNoState
	}
	x.snapshots[f.Seq] = slices.DeleteFunc(x.snapshots[f.Seq], func(s snapshot) bool { return s.id == f.Handle })
	size := x.stateBytes
	if x.opaque != nil {
		var err error
		if size, err = x.opaque.StateSize(f.Seq); err != nil {
			return err
		}
	}
	s := snapshot{f.State, len(x.held[f.Seq]), make([]byte, size)}
	if err := x.states.ExportState(f.Seq, s.state); err != nil {
		return err
	}
	x.addSnapshot(f.Seq, s)
	return nil
}

// rewind returns a sequence to a snapshot. One that the slot lacks completes a restore.
func (x *executor) rewind(ctx context.Context, f *wire.Frame) (err error) {
	if x.states == nil {
		return errNoState
	}
	x.cut(f.Seq, f.To)
	s, ok := x.findSnapshot(f.Seq, f.State)
	if !ok && x.opaque == nil {
		s = snapshot{id: f.State, pos: f.To}
		if s.state, err = x.readState(ctx, f); err != nil {
			return err
		}
		x.addSnapshot(f.Seq, s)
	}
	if s.state == nil || s.pos != f.To || len(x.held[f.Seq]) != f.To {
		return fmt.Errorf("sequence %d has no checkpoint at position %d", f.Seq, f.To)
	}
	return x.states.ImportState(f.Seq, s.pos, s.state)
}

func (x *executor) readState(ctx context.Context, f *wire.Frame) ([]byte, error) {
	r, err := x.restoring(f.Handle, f.To, f.To)
	if err != nil {
		return nil, err
	}
	state := make([]byte, x.stateBytes)
	for n := 0; n < len(state); r.rows = r.rows[1:] {
		if err := r.awaitRows(ctx); err != nil {
			return nil, err
		}
		if r.rows[0].Tokens == 0 {
			n += copy(state[n:], r.rows[0].Data)
		}
	}
	return state, r.endRestore(ctx)
}

// queueSave adds a snapshot to the backlog. One that the store cannot keep up with is dropped.
func (x *executor) queueSave(f *wire.Frame) {
	r := x.cached(f.Handle)
	if r == nil || r.states == nil {
		return
	}
	if x.saver != nil {
		x.queueWhole(r, f)
		return
	}
	x.exportUntil(vacateGrace, func() bool { return len(r.saves) < snapshotsMax })
	for seq := range engine.SeqID(len(x.held)) {
		s, ok := x.findSnapshot(seq, f.State)
		if ok && len(r.saves) < snapshotsMax && x.queueExport(r, seq, s.pos-s.pos%r.blocks.Size(), s.pos) {
			r.saves = append(r.saves, save{snapshot: s, transient: f.Transient})
			return
		}
	}
}

// offerSave stores the next part of a request's first save. False: the store needs time.
func (x *executor) offerSave(r *request) bool {
	s := &r.saves[0]
	if tail := s.pos % r.blocks.Size(); tail > 0 && s.offset == 0 && !x.offerBlock(r, s.pos-tail, s.pos) {
		return false
	}
	next := r.states.SaveState(engine.Checkpoint{Tokens: r.tokens[:s.pos], State: s.state, Transient: s.transient}, s.offset)
	if next == s.offset {
		return false
	}
	if s.offset = next; next >= len(s.state) {
		r.saves = slices.Delete(r.saves, 0, 1)
	}
	return true
}

// lookup lowers To to this stage's last checkpoint, and End to its cached rows.
func (x *executor) lookup(f *wire.Frame) {
	var pos, shared int
	if r := x.cached(f.Handle); r != nil && r.states != nil {
		x.exportUntil(lookupGrace, func() bool { return len(x.backlog) == 0 })
		r.rows, r.restoreEnd = nil, 0
		pos, shared = r.states.Checkpoint(f.To)
	}
	f.To, f.End = pos, min(f.End, shared)
}
