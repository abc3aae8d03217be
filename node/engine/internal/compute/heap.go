package compute

// #include "heap.h"
import "C"

// BoundHeap is cmp_bound_heap.
func BoundHeap() { C.cmp_bound_heap() }

// TrimHeap is cmp_trim_heap.
func TrimHeap() { C.cmp_trim_heap() }
