package llama

// #include "bridge.h"
// const char * ggml_op_name(int op);
import "C"

import (
	"cmp"
	"errors"
	"runtime/cgo"
	"sync"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/graphcut"
)

// This llama.cpp shows a graph only after its memory is assigned, when a backend computes it. A
// range of layers is that graph with the other nodes disabled.

// describeRanges sets Info.Ranges of a whole model.
func (m *model) describeRanges() {
	if len(m.info.KV.Layers) == 0 {
		return
	}
	if !C.td_can_divert(m.c) {
		m.info.NoRanges = "the embedded engine shares a prefill only on the CPU; run `tandem engine install`"
		return
	}
	m.info.Ranges = &engine.Ranges{}
	for i, t := range m.cacheTensors() {
		if i%2 == 0 {
			m.info.Ranges.KV = append(m.info.Ranges.KV, t.Layer())
		}
	}
}

// cacheTensors are K and V of each layer, in the order of a block.
func (m *model) cacheTensors() (tensors []*graphcut.Tensor) {
	var first *C.td_kv_row
	n := C.td_kv_layout(m.c, &first)
	for _, row := range unsafe.Slice(first, n) {
		tensors = append(tensors, (*graphcut.Tensor)(row.tensor))
	}
	return tensors
}

// DecodeFront implements engine.RangeBackend.
func (m *model) DecodeFront(b *engine.Batch, cut int, data []byte) error {
	return m.decodeRange(b, cut, data, graphcut.Front)
}

// DecodeBack implements engine.RangeBackend.
func (m *model) DecodeBack(b *engine.Batch, cut int, data []byte) error {
	return m.decodeRange(b, cut, data, graphcut.Back)
}

func (m *model) decodeRange(b *engine.Batch, cut int, data []byte, side graphcut.Side) error {
	activations, rows, err := m.info.RangeData(b, cut, data)
	if err != nil {
		return err
	}
	var graphErr error
	handle := cgo.NewHandle(func(nodes []*graphcut.Tensor) bool {
		graphErr = computeSide(nodes, m.info.Layers, cut, side, activations)
		return graphErr == nil
	})
	defer handle.Delete()
	C.td_set_diversion(m.c, C.uintptr_t(handle))
	if err := m.decode(b, C.td_decode_diverted); err != nil {
		return cmp.Or(graphErr, err)
	}
	for _, t := range m.cacheTensors() {
		if t.Layer() >= cut {
			continue
		}
		for _, pos := range b.Pos { // see kv_cache for the cell of a position
			exchange(side, t, uintptr(b.Seq[0])*t.Strides[2]+uintptr(int64(pos)%t.Shape[1])*t.Strides[1], rows[:t.Strides[1]])
			rows = rows[t.Strides[1]:]
		}
	}
	return nil
}

// exchange copies a part of a tensor to data in the front, and from data in the back.
func exchange(side graphcut.Side, t *graphcut.Tensor, offset uintptr, data []byte) {
	memory := unsafe.Slice((*byte)(unsafe.Add(*(*unsafe.Pointer)(unsafe.Pointer(&t.Data)), offset)), len(data))
	if side == graphcut.Front {
		copy(data, memory)
	} else {
		copy(memory, data)
	}
}

var views = sync.OnceValue(func() graphcut.Views {
	v, _ := graphcut.FindViews(func(op int32) string { return C.GoString(C.ggml_op_name(C.int(op))) }) // this build has them
	return v
})

// computeSide pauses at the node that crosses the cut, because others use its memory before and after.
func computeSide(nodes []*graphcut.Tensor, layers, cut int, side graphcut.Side, activations []byte) error {
	sides, crossing, err := graphcut.Divide(nodes, graphcut.Options{Views: views(), Layers: layers}, cut, len(activations))
	if err != nil {
		return err
	}
	wanted := func(i int) bool { return sides[i] == side || sides[i] == graphcut.Both }
	if err := computeNodes(nodes, func(i int) bool { return wanted(i) && i <= crossing }); err != nil {
		return err
	}
	exchange(side, nodes[crossing], 0, activations)
	return computeNodes(nodes, func(i int) bool { return wanted(i) && i > crossing })
}

// computeNodes leaves the graph as it was, since llama.cpp reuses it.
func computeNodes(nodes []*graphcut.Tensor, wanted func(i int) bool) error {
	ops := make([]int32, len(nodes))
	for i, t := range nodes {
		ops[i] = t.Op
		if !wanted(i) {
			t.Op = 0
		}
	}
	ok := C.td_compute_diverted()
	for i, t := range nodes {
		t.Op = ops[i]
	}
	if !ok {
		return errors.New("llama: decode: the computation failed")
	}
	return nil
}

//export goGraph
func goGraph(handle C.uintptr_t, nodes unsafe.Pointer, count C.int32_t) C.bool {
	compute := cgo.Handle(handle).Value().(func([]*graphcut.Tensor) bool)
	return C.bool(compute(unsafe.Slice((**graphcut.Tensor)(nodes), count)))
}
