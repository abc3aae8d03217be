package stock

// #include "shim.h"
import "C"

import (
	"runtime"
	"slices"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/bulk"
)

// access is a copy between a tensor and a raw state that llama.cpp asked for, and that was not made.
type access struct {
	tensor *tensor
	offset int // in the tensor
	place  gap // in the raw state
}

// divert runs f, in which llama.cpp saves or loads raw, while the tensors point to the sink.
// It returns the last access to each tensor that had one. The lists in ranges are filled with all
// accesses to their tensors, as far as they have room, and cut to those.
func divert(tensors []*tensor, raw []byte, ranges map[*tensor][]C.st_range, f func()) (accesses []access, err error) {
	buffer, err := sink()
	if err != nil {
		return nil, err
	}
	var pins runtime.Pinner
	defer pins.Unpin()
	notes, originals := make([]C.st_access, len(tensors)), make([]tensor, len(tensors))
	for i, t := range tensors {
		pins.Pin(&notes[i])
		notes[i].ranges = pinned(&pins, ranges[t])
		notes[i].room = C.size_t(len(ranges[t]))
		originals[i] = *t
		t.c.buffer, t.c.data = C.uintptr_t(buffer), C.uintptr_t(uintptr(unsafe.Pointer(&notes[i])))
	}
	f()
	for i, t := range tensors {
		t.c.buffer, t.c.data = originals[i].c.buffer, originals[i].c.data
		if list, wanted := ranges[t]; wanted {
			ranges[t] = list[:notes[i].calls]
		}
		if note := notes[i]; note.size > 0 {
			from := int(uintptr(note.host) - uintptr(unsafe.Pointer(unsafe.SliceData(raw))))
			accesses = append(accesses, access{t, int(note.offset), gap{from, from + int(note.size)}})
		}
	}
	return accesses, nil
}

// copyState makes the copies of recurrent values that llama.cpp asked for, but with state in place
// of raw, in which rows are their places. A tensor that no graph uses was not diverted, and stays zero.
func copyState(d direction, state, raw []byte, rows []gap, accesses []access) {
	var copies []bulk.Pair
	for _, row := range rows {
		values := state[:row.to-row.from]
		state = state[len(values):]
		i := slices.IndexFunc(accesses, func(a access) bool { return a.place == row })
		if i < 0 {
			if d == toHost {
				copy(values, raw[row.from:row.to])
			}
			continue
		}
		t, offset := accesses[i].tensor, accesses[i].offset
		switch onHost := api.BufferIsHost(t.buffer()); {
		case onHost && d == toHost:
			copies = append(copies, bulk.Pair{Dst: values, Src: t.hostBytes()[offset:]})
		case onHost:
			copies = append(copies, bulk.Pair{Dst: t.hostBytes()[offset:], Src: values})
		case d == toHost:
			api.TensorGet(t, values, offset, len(values))
		default:
			api.TensorSet(t, values, offset, len(values))
		}
	}
	bulk.Copy(copies...)
}

// saveState copies the recurrent values of seq to dst.
func (m *model) saveState(seq engine.SeqID, dst []byte) error {
	return withSparse(api.StateSize(m.ctx, seq, statePartial), nil, func(raw []byte) error {
		var written int
		accesses, err := divert(m.recurrent, raw, nil, func() { written = api.GetState(m.ctx, raw, len(raw), seq, statePartial) })
		if err != nil {
			return err
		}
		if written != len(raw) {
			return errNotSaved
		}
		rows, err := m.format.stateRows(raw)
		if err != nil {
			return err
		}
		if m.stateParts == nil {
			m.learnStateParts(rows, accesses)
		}
		if len(rows) == 0 {
			clear(dst)
		}
		copyState(toHost, dst, raw, rows, accesses)
		return nil
	})
}
