// Package graphcut divides a compute graph of llama.cpp between two layers, for both drivers.
package graphcut

import (
	"bytes"
	"fmt"
	"slices"
)

// Tensor is the leading fields of a ggml_tensor.
type Tensor struct {
	Type       int32
	Buffer     uintptr
	Shape      [4]int64
	Strides    [4]uintptr
	Op         int32 // 0: nothing is computed
	Params     [16]int32
	Flags      int32
	Sources    [10]*Tensor
	ViewOf     *Tensor
	ViewOffset uintptr
	Data       uintptr
	Name       [64]byte
}

// Layer is the layer that owns a weight, such as blk.3.attn_q.weight, or a cache, such as
// cache_k_l3. It is -1 for other tensors.
func (t *Tensor) Layer() int {
	name, _, _ := bytes.Cut(t.Name[:], []byte{0})
	digits, isWeight := bytes.CutPrefix(name, []byte("blk."))
	if !isWeight {
		at := bytes.LastIndex(name, []byte("_l"))
		if at < 0 || !bytes.HasPrefix(name, []byte("cache_")) {
			return -1
		}
		digits = name[at+2:]
	}
	layer := -1
	for ; len(digits) > 0 && digits[0] >= '0' && digits[0] <= '9'; digits = digits[1:] {
		layer = 10*max(layer, 0) + int(digits[0]-'0')
	}
	return layer
}

// Holds reports whether t has its own memory, of so many bytes of float32 values.
func (t *Tensor) Holds(size int) bool {
	return t.Type == 0 && t.ViewOf == nil && 4*t.Shape[0]*t.Shape[1]*t.Shape[2]*t.Shape[3] == int64(size)
}

// Side says where a node is computed.
type Side uint8

// Both is for nodes that depend on no layer, such as masks.
const (
	Both Side = iota
	Front
	Back
)

// Divide returns the side of each node, and the index of the only node of the front that the back
// reads, which must have size bytes. It goes by what a node depends on, because layers interleave
// in the order of a graph, and architectures name their results differently.
func Divide(nodes []*Tensor, cut, size int) (sides []Side, crossing int, err error) {
	index := make(map[*Tensor]int, len(nodes))
	for i, t := range nodes {
		index[t] = i
	}
	sides = make([]Side, len(nodes))
	sideOf := func(t *Tensor) Side {
		if t == nil {
			return Both
		}
		if i, isNode := index[t]; isNode {
			return sides[i]
		}
		switch layer := t.Layer(); {
		case layer < 0:
			return Both
		case layer < cut:
			return Front
		}
		return Back
	}
	crossing = len(nodes)
	for i, t := range nodes {
		for _, source := range t.Sources {
			sides[i] = max(sides[i], sideOf(source))
		}
		for _, source := range t.Sources {
			if j, isNode := index[source]; isNode && sides[i] == Back && sides[j] == Front {
				crossing = min(crossing, j)
			}
		}
	}
	if crossing < len(nodes) && nodes[crossing].Sources[1] == nil { // the norm of the last layer, which drops rows before it adds its input
		if input, isNode := index[nodes[crossing].Sources[0]]; isNode && nodes[input].Holds(size) {
			crossing = input
		}
	}
	tangled := fmt.Errorf("the layers from %d on read more of the earlier ones than one activation vector for each token", cut)
	if crossing == len(nodes) || !nodes[crossing].Holds(size) {
		return nil, 0, tangled
	}
	for i, t := range nodes { // the next layer begins with operations that have no weights
		if slices.ContainsFunc(t.Sources[:], func(s *Tensor) bool { return s == nodes[crossing] || sideOf(s) == Back }) {
			sides[i] = Back
		}
		if sides[i] == Back && slices.ContainsFunc(t.Sources[:], func(s *Tensor) bool { return s != nodes[crossing] && sideOf(s) == Front }) {
			return nil, 0, tangled
		}
	}
	return sides, crossing, nil
}
