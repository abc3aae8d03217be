// Package graphcut divides a compute graph of llama.cpp between layers, for shared prefill and for
// pipeline stages. It goes by what each node depends on, and knows no architecture.
package graphcut

import "bytes"

const flagInput = 1 // GGML_TENSOR_FLAG_INPUT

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
	name := t.name()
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

func (t *Tensor) name() []byte {
	name, _, _ := bytes.Cut(t.Name[:], []byte{0})
	return name
}

func (t *Tensor) String() string { return string(t.name()) }

// IsInput reports whether llama.cpp fills t for each micro-batch.
func (t *Tensor) IsInput() bool { return t != nil && t.Op == 0 && t.Flags&flagInput != 0 }

// IsStored reports whether t outlives the graph: it is a weight or a cache.
func (t *Tensor) IsStored() bool {
	return t != nil && t.Op == 0 && t.Buffer != 0 && t.Flags&flagInput == 0
}

// Bytes is the size of a contiguous tensor.
func (t *Tensor) Bytes() int { return int(t.Strides[3]) * int(t.Shape[3]) }

// Views are the numbers of the operations that only describe memory, which differ between builds of ggml.
type Views [4]int32

// FindViews looks them up, given ggml_op_name. It reports whether it has found all.
func FindViews(opName func(op int32) string) (v Views, ok bool) {
	const searched = 64 // ggml has more operations, and these are among its first
	found := 0
	for op := int32(0); op < searched && found < len(v); op++ {
		switch opName(op) {
		case "RESHAPE", "VIEW", "PERMUTE", "TRANSPOSE":
			v[found] = op
			found++
		}
	}
	return v, found == len(v)
}

func (v Views) has(t *Tensor) bool {
	return t.Op == v[0] || t.Op == v[1] || t.Op == v[2] || t.Op == v[3]
}

// origin is the tensor that a chain of views describes.
func (v Views) origin(t *Tensor) *Tensor {
	for v.has(t) {
		t = t.Sources[0]
	}
	return t
}

func (v Views) writesCache(t *Tensor) bool { return !v.has(t) && t.ViewOf.IsStored() }
