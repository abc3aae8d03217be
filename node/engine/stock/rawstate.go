package stock

// #include "shim.h"
import "C"

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
)

// llama.cpp's state of a sequence has all layers. A stage that is cut from the graph stores it without
// the holes, which are the layers of other stages. That is a list of 64-bit numbers, followed by the rest:
// the size of the state, the number of holes, and the start and end of each.

// rawStateBytesMax bounds the address space that a stored state can claim.
const rawStateBytesMax = 1 << 42

var errHoles = errors.New("a stored state has an invalid list of holes")

// holes calls save, in which llama.cpp writes raw, and returns the parts that it took from absent caches.
func (s *share) holes(raw []byte, save func()) (holes []gap) {
	for _, a := range s.absent {
		*a.note = C.st_access{}
	}
	save()
	for _, a := range s.absent {
		if a.note.run > 0 {
			end := int(uintptr(a.note.host)-uintptr(unsafe.Pointer(unsafe.SliceData(raw)))) + int(a.note.size)
			holes = append(holes, gap{end - int(a.note.run), end})
		}
	}
	slices.SortFunc(holes, func(a, b gap) int { return cmp.Compare(a.from, b.from) })
	return holes
}

// rawLayout is the size of llama.cpp's state of a sequence, and its holes. It copies no rows.
func (m *model) rawLayout(seq engine.SeqID, flags uint32) (size int, holes []gap) {
	size = api.StateSize(m.ctx, seq, flags)
	if m.share == nil {
		return size, nil
	}
	_ = withSparse(size, nil, func(raw []byte) error { // without holes, a state is only larger
		var err error
		holes = m.share.holes(raw, func() {
			_, err = divert(m.share.caches, raw, nil, func() { api.GetState(m.ctx, raw, len(raw), seq, flags) })
		})
		return err
	})
	return size, holes
}

func packedBytes(size int, holes []gap) int {
	packed := 16 + 16*len(holes) + size
	for _, h := range holes {
		packed -= h.to - h.from
	}
	return packed
}

// storedBytes is the size of what storeState writes.
func (m *model) storedBytes(seq engine.SeqID, flags uint32) int {
	size, holes := m.rawLayout(seq, flags)
	if m.share == nil {
		return size
	}
	return packedBytes(size, holes)
}

// storeState fills dst, which has storedBytes.
func (m *model) storeState(dst []byte, seq engine.SeqID, flags uint32) error {
	save := func(raw []byte) error {
		if api.GetState(m.ctx, raw, len(raw), seq, flags) != len(raw) {
			return errNotSaved
		}
		return nil
	}
	if m.share == nil {
		return save(dst)
	}
	size, holes := m.rawLayout(seq, flags)
	if len(dst) != packedBytes(size, holes) {
		return errNotSaved
	}
	return withSparse(size, holes, func(raw []byte) error {
		if err := save(raw); err != nil {
			return err
		}
		pack(dst, raw, holes)
		return nil
	})
}

// loadState reverses storeState.
func (m *model) loadState(stored []byte, seq engine.SeqID, flags uint32) error {
	load := func(raw []byte) error {
		var read int
		log, _ := logged(func() { read = api.SetState(m.ctx, raw, len(raw), seq, flags) })
		if read != len(raw) {
			return errors.New("llama.cpp refused the state: " + loading.Cause(log))
		}
		return nil
	}
	if m.share == nil {
		return load(stored)
	}
	size, holes, rest, err := parseHoles(stored)
	if err != nil {
		return err
	}
	return withSparse(size, holes, func(raw []byte) error {
		for _, part := range between(holes, size) {
			rest = rest[copy(raw[part.from:part.to], rest):]
		}
		return load(raw)
	})
}

// between returns what holes leave of so many bytes.
func between(holes []gap, size int) (parts []gap) {
	at := 0
	for _, h := range holes {
		parts = append(parts, gap{at, h.from})
		at = h.to
	}
	return append(parts, gap{at, size})
}

func pack(dst, raw []byte, holes []gap) {
	numbers := []int{len(raw), len(holes)}
	for _, h := range holes {
		numbers = append(numbers, h.from, h.to)
	}
	for _, n := range numbers {
		binary.LittleEndian.PutUint64(dst, uint64(n))
		dst = dst[8:]
	}
	for _, part := range between(holes, len(raw)) {
		dst = dst[copy(dst, raw[part.from:part.to]):]
	}
}

func parseHoles(stored []byte) (size int, holes []gap, rest []byte, err error) {
	number := func(i int) int { return int(min(binary.LittleEndian.Uint64(stored[8*i:]), rawStateBytesMax)) }
	if len(stored) < 16 || number(0) == 0 || number(0) == rawStateBytesMax || number(1) > len(stored)/16-1 {
		return 0, nil, nil, errHoles
	}
	size = number(0)
	at := 0
	for i := range number(1) {
		h := gap{number(2 + 2*i), number(3 + 2*i)}
		if h.from < at || h.to < h.from || h.to > size {
			return 0, nil, nil, errHoles
		}
		holes = append(holes, h)
		at = h.to
	}
	if packedBytes(size, holes) != len(stored) {
		return 0, nil, nil, errHoles
	}
	return size, holes, stored[16+16*len(holes):], nil
}
