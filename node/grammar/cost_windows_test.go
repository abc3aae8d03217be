package grammar

import (
	"syscall"
	"time"
	"unsafe"
)

func threadTime() (time.Duration, error) {
	const currentThread = ^uintptr(1)
	var created, exited, kernel, user int64 // in 100 ns
	ok, _, err := syscall.NewLazyDLL("kernel32.dll").NewProc("GetThreadTimes").Call(currentThread,
		uintptr(unsafe.Pointer(&created)), uintptr(unsafe.Pointer(&exited)), uintptr(unsafe.Pointer(&kernel)), uintptr(unsafe.Pointer(&user)))
	if ok == 0 {
		return 0, err
	}
	return time.Duration(kernel+user) * 100, nil
}
