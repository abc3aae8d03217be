package engine

import (
	"errors"
	"fmt"
	"slices"

	"tandem/kvstore/block"
)

// RangeBackend is a Backend with Info.Ranges: a whole model that can also compute only the layers
// before a cut, the front, or only the others, the back.
//
// A batch has at most Info.MicroBatch tokens of one sequence, and no logits. data has
// Cut.TokenBytes for each: first all activations at the cut as float32, then the rows of the front
// in the layout of Export. The recurrent state of the other side is undefined afterwards.
type RangeBackend interface {
	// DecodeFront fills data. The batch's rows of the back are undefined.
	DecodeFront(b *Batch, cut int, data []byte) error
	// DecodeBack reads data. The batch's rows are complete. With Info.Overlap it only submits the
	// batch, and Await must follow unless it fails.
	DecodeBack(b *Batch, cut int, data []byte) error
}

// Ranges says which layer of the model owns each part of a sequence.
type Ranges struct {
	KV    []int       // for each of Info.KV.Layers
	State []StatePart // in the order of an exported state
}

// StatePart is a piece of a recurrent state.
type StatePart struct{ Layer, Bytes int }

// Cut describes what the front passes to the back.
type Cut struct {
	Layer      int // the first of the back
	Width      int // activations of a token
	Rows       block.Shape
	StateBytes int
}

// TokenBytes is the size of one token's activations and rows.
func (c Cut) TokenBytes() int { return 4*c.Width + c.Rows.Bytes() }

// Cut describes the cut before a layer.
func (i *Info) Cut(layer int) (Cut, error) {
	if i.Ranges == nil {
		return Cut{}, errors.New("the model cannot compute a range of its layers")
	}
	if layer < 1 || layer >= i.Layers {
		return Cut{}, fmt.Errorf("the cut is at layer %d; allowed are 1 to %d", layer, i.Layers-1)
	}
	c := Cut{Layer: layer, Width: i.Embedding}
	for j, owner := range i.Ranges.KV {
		if owner < layer {
			c.Rows.Layers = append(c.Rows.Layers, i.KV.Layers[j])
		}
	}
	for _, part := range i.Ranges.State {
		if part.Layer < layer {
			c.StateBytes += part.Bytes
		}
	}
	return c, nil
}

// RangeData validates the arguments of a RangeBackend, and returns the two parts of data.
func (i *Info) RangeData(b *Batch, layer int, data []byte) (activations, rows []byte, err error) {
	cut, err := i.Cut(layer)
	n := b.Len()
	switch {
	case err != nil:
		return nil, nil, err
	case n < 1 || n > i.MicroBatch || len(b.Seq) != n || slices.Min(b.Seq) != slices.Max(b.Seq) || slices.Contains(b.Logits, true):
		return nil, nil, fmt.Errorf("a range of layers takes 1 to %d tokens of one sequence, without logits", i.MicroBatch)
	case len(data) != n*cut.TokenBytes():
		return nil, nil, fmt.Errorf("%d bytes for %d tokens, want %d each", len(data), n, cut.TokenBytes())
	}
	return data[:4*n*cut.Width], data[4*n*cut.Width:], nil
}

// frontState returns the parts of a state that belong to the layers before a cut.
func (r *Ranges) frontState(state []byte, cut int) (parts [][]byte) {
	for _, part := range r.State {
		if part.Layer < cut {
			parts = append(parts, state[:part.Bytes])
		}
		state = state[part.Bytes:]
	}
	return parts
}
