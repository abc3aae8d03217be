package platform

import (
	"errors"
	"os"

	"golang.org/x/sys/windows"
)

// lockedByte lies beyond the end of any file, because Windows refuses to read or write what is locked.
const lockedByte = 1 << 62

func at(offset int64) *windows.Overlapped {
	return &windows.Overlapped{Offset: uint32(offset), OffsetHigh: uint32(offset >> 32)}
}

func tryLock(f *os.File, exclusive bool) (bool, error) {
	flags := uint32(windows.LOCKFILE_FAIL_IMMEDIATELY)
	if exclusive {
		flags |= windows.LOCKFILE_EXCLUSIVE_LOCK
	}
	err := windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, at(lockedByte))
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return false, nil
	}
	return err == nil, err
}

func unlock(f *os.File) error {
	if err := windows.UnlockFileEx(windows.Handle(f.Fd()), 0, 1, 0, at(lockedByte)); !errors.Is(err, windows.ERROR_NOT_LOCKED) {
		return err
	}
	return nil
}

// A mark has a range of 2^32 bytes, in which a process locks the byte of its id. Windows cannot
// query a lock, so marked tries to lock the bytes of all other processes.
func setMark(fd uintptr, mark int64, set bool) error {
	own := at(mark<<32 + int64(os.Getpid()))
	if set {
		return windows.LockFileEx(windows.Handle(fd), 0, 0, 1, 0, own) // waits only for a call of marked
	}
	return windows.UnlockFileEx(windows.Handle(fd), 0, 1, 0, own)
}

func marked(fd uintptr, mark int64) bool {
	taken := func(from int64, n uint32) bool {
		err := windows.LockFileEx(windows.Handle(fd), windows.LOCKFILE_EXCLUSIVE_LOCK|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, n, 0, at(from))
		if err == nil {
			_ = windows.UnlockFileEx(windows.Handle(fd), 0, n, 0, at(from)) // it was just locked
		}
		return errors.Is(err, windows.ERROR_LOCK_VIOLATION)
	}
	pid := uint32(os.Getpid())
	return taken(mark<<32, pid) || taken(mark<<32+int64(pid)+1, ^pid)
}
