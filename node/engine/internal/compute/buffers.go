package compute

// #include <stdlib.h>
// #include "buffers.h"
import "C"

import (
	"runtime"
	"unsafe"
)

// MapBuffers is cmp_map_buffers, for the ggml whose functions symbol finds.
func MapBuffers(symbol func(name string) uintptr) bool {
	return bool(C.cmp_map_buffers(ggmlOf(symbol)))
}

// Defer calls f, whose buffers of some types take no memory on their devices. False: that is not possible.
func Defer(symbol func(name string) uintptr, types []uintptr, f func()) bool {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if !C.cmp_begin_deferring(ggmlOf(symbol), (*C.uintptr_t)(unsafe.Pointer(unsafe.SliceData(types))), C.size_t(len(types))) {
		return false
	}
	defer C.cmp_end_deferring()
	f()
	return true
}

// IsDeferred reports whether a buffer was allocated within Defer.
func IsDeferred(buffer uintptr) bool { return bool(C.cmp_is_deferred(C.uintptr_t(buffer))) }

func ggmlOf(symbol func(name string) uintptr) C.cmp_ggml {
	find := func(name string) C.uintptr_t { return C.uintptr_t(symbol("ggml_backend_" + name)) }
	return C.cmp_ggml{
		cpu_buffer_type:     find("cpu_buffer_type"),
		cpu_buffer_from_ptr: find("cpu_buffer_from_ptr"),
		buffer_get_type:     find("buffer_get_type"),
		buffer_get_usage:    find("buffer_get_usage"),
		buffer_clear:        find("buffer_clear"),
		buffer_free:         find("buffer_free"),
	}
}

// Buffers are the CPU buffers of one model.
type Buffers struct {
	owner unsafe.Pointer // only its address matters
}

// NewBuffers returns an empty set, which Close ends after the model has been freed.
func NewBuffers() Buffers { return Buffers{C.malloc(1)} }

// Collect adds the buffers that f allocates.
func (b Buffers) Collect(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	C.cmp_own_buffers(b.owner)
	defer C.cmp_own_buffers(nil)
	f()
}

// CollectFrom adds the buffers that a thread allocates from now on.
func (b Buffers) CollectFrom(t *Thread) { t.Run(C.cmp_own_buffers, uintptr(b.owner)) }

// Close ends the set.
func (b Buffers) Close() { C.free(b.owner) }

func (b Buffers) discardCompute() { C.cmp_discard_compute(b.owner) }

func isMapped(address uintptr) bool { return bool(C.cmp_is_mapped(C.uintptr_t(address))) }
