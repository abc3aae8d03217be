package stock

// #include "shim.h"
import "C"

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unsafe"

	"tandem/node/engine/internal/compute"
	"tandem/node/models/gguf"
	"tandem/node/models/slice"
)

// modelFiles lists the shards of a model, or its only file.
func modelFiles(path string) []string {
	if _, paths := gguf.ShardNames(path); paths != nil {
		return paths
	}
	return []string{path}
}

// lockWeights moves mapped weights of layers into the GPU's page-locked memory, up to LockedBytes, and takes them
// out of mapped. llama.cpp locks either all or none. A weight that the driver refuses stays mapped, with all later ones.
func (m *model) lockWeights(mapped map[*tensor]bool) {
	left := m.options.LockedBytes
	if left <= 0 || len(m.gpus) == 0 || len(mapped) == 0 {
		return
	}
	paths := modelFiles(m.options.Path)
	ranges, err := slice.Locate(paths)
	lockedType := api.PinnedType(m.gpus[0])
	if err != nil || lockedType == 0 {
		return
	}
	inFile := func(a, b *tensor) int { // a hard disk reads fastest in this order
		x, y := ranges[a.name()], ranges[b.name()]
		return cmp.Or(cmp.Compare(x.Part, y.Part), cmp.Compare(x.Offset, y.Offset))
	}
	for _, t := range slices.SortedFunc(maps.Keys(mapped), inFile) {
		at := ranges[t.name()]
		if !strings.HasPrefix(t.name(), "blk.") || at.Bytes != int64(t.bytes()) || at.Bytes > left {
			continue
		}
		if !m.lockWeight(t, lockedType, paths[at.Part], at.Offset) {
			return
		}
		left -= at.Bytes
		delete(mapped, t)
	}
}

func (m *model) lockWeight(t *tensor, lockedType uintptr, path string, offset int64) bool {
	buffer := api.NewBuffer(lockedType, t.bytes())
	if buffer == 0 {
		return false
	}
	base := api.BufferBase(buffer)
	// A backend that cannot lock more returns ordinary memory, which is worse than the mapping.
	if api.BufferType(buffer) != lockedType || compute.ReadFile(path, offset, unsafe.Slice(base, t.bytes())) != nil {
		api.FreeBuffer(buffer)
		return false
	}
	api.SetUsage(buffer, usageWeights)
	m.locked = append(m.locked, buffer)
	t.c.buffer = C.uintptr_t(buffer)
	t.c.data = C.uintptr_t(uintptr(unsafe.Pointer(base)))
	return true
}

func (m *model) freeLocked() {
	for _, buffer := range m.locked {
		api.FreeBuffer(buffer)
	}
}
