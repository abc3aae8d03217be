//go:build unix

package platform

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

func tryLock(f *os.File, exclusive bool) (bool, error) {
	how := unix.LOCK_SH
	if exclusive {
		how = unix.LOCK_EX
	}
	err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return false, nil
	}
	return err == nil, err
}

func unlock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_UN) }

// A mark is a shared record lock on the byte with its number.
func setMark(fd uintptr, mark int64, set bool) error {
	lock := unix.Flock_t{Type: unix.F_UNLCK, Start: mark, Len: 1}
	if set {
		lock.Type = unix.F_RDLCK
	}
	return unix.FcntlFlock(fd, unix.F_SETLK, &lock)
}

// marked also counts all later bytes, on which release 0.2.0 marks its further replicas.
func marked(fd uintptr, mark int64) bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: mark}
	return unix.FcntlFlock(fd, unix.F_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}
