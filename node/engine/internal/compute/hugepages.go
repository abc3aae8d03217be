package compute

// #include "hugepages.h"
import "C"

import "unsafe"

// Range is the addresses of a tensor.
type Range struct{ Begin, End uintptr }

// UseHugeWeights is cmp_huge_weights.
func UseHugeWeights(tensors []Range) {
	C.cmp_huge_weights((*C.cmp_range)(unsafe.Pointer(unsafe.SliceData(tensors))), C.size_t(len(tensors)))
}
