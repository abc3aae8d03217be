package stock

// #include "shim.h"
import "C"

import (
	"runtime"
	"runtime/cgo"
	"unsafe"
)

//export stockProgress
func stockProgress(handle C.uintptr_t, progress C.float) C.bool {
	return C.bool(cgo.Handle(handle).Value().(func(float32) bool)(float32(progress)))
}

//export stockGraph
func stockGraph(handle, ctx, graph C.uintptr_t) C.bool {
	return C.bool(cgo.Handle(handle).Value().(func(ctx, graph uintptr) bool)(uintptr(ctx), uintptr(graph)))
}

//export stockCall
func stockCall(handle C.uintptr_t) { cgo.Handle(handle).Value().(func())() }

// logged returns the errors and warnings that llama.cpp logs during f.
func logged(f func()) (errs, warnings string) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	C.st_take_log()
	f()
	log := C.st_take_log()
	return C.GoString(&log.errors[0]), C.GoString(&log.warnings[0])
}

// pinned is the address of a slice, which C may use until pins are released; 0 if it is empty.
func pinned[T any](pins *runtime.Pinner, s []T) C.uintptr_t {
	if len(s) == 0 {
		return 0
	}
	pins.Pin(&s[0])
	return C.uintptr_t(uintptr(unsafe.Pointer(&s[0])))
}

func pinnedText(pins *runtime.Pinner, s string) C.uintptr_t { return pinned(pins, []byte(s+"\x00")) }
