// Package compute runs a model's computations on a dedicated thread, and chooses how many threads
// ggml uses for them.
package compute

// #cgo CXXFLAGS: -std=c++23
// #include "thread.h"
import "C"

import (
	"errors"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"tandem/internal/platform"
)

// Thread runs one C function at a time, always on the same thread. Its caller waits without
// holding a processor of the Go scheduler.
type Thread struct {
	c    *C.cmp_thread
	done *bell
	loop sync.WaitGroup
}

// NewThread starts a thread, which Close ends.
func NewThread() (*Thread, error) {
	platform.ComputeAtFullSpeed()
	done, err := newBell()
	if err != nil {
		return nil, err
	}
	c := C.cmp_new()
	if c == nil {
		done.close()
		return nil, errors.New("the compute thread could not be started")
	}
	t := &Thread{c: c, done: done}
	// Go creates the thread, because one that C created cannot call back during package
	// initialization. It ends with the goroutine, and so does its team of OpenMP threads.
	t.loop.Go(func() {
		runtime.LockOSThread()
		C.cmp_loop(c, C.uintptr_t(done.fd()))
	})
	return t, nil
}

// Run calls task, a void (*)(void *), and returns the times that Pace.Observe takes.
func (t *Thread) Run(task unsafe.Pointer, argument uintptr) (wall, cpu time.Duration) {
	C.cmp_start(t.c, (*[0]byte)(task), C.uintptr_t(argument))
	t.done.wait()
	timing := C.cmp_last(t.c)
	return time.Duration(timing.wall_ns), time.Duration(timing.cpu_ns)
}

// Close ends the thread.
func (t *Thread) Close() {
	C.cmp_stop(t.c)
	t.loop.Wait()
	C.cmp_free(t.c)
	t.done.close()
}
