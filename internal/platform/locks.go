package platform

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// TryLock takes an exclusive lock that ends with Unlock or the process. It does not
// wait: false without an error means that the lock is held.
func TryLock(f *os.File) (bool, error) { return tryLock(f, true) }

// TryLockShared is TryLock for a lock that conflicts only with exclusive ones.
func TryLockShared(f *os.File) (bool, error) { return tryLock(f, false) }

// Unlock releases the lock and closes the file. Closing alone is not enough: a child
// process shares the descriptor between fork and exec, and Windows releases locks late.
func Unlock(f *os.File) error { return errors.Join(unlock(f), f.Close()) }

// OpenUserLock opens a file that all processes of this user on the machine find under the same
// kind and suffix.
func OpenUserLock(kind, suffix string) (*os.File, error) {
	name := fmt.Sprintf("tandem-%s-%d%s.lock", kind, max(os.Getuid(), 0), suffix) // on Windows the directory is the user's own
	return OpenFile(filepath.Join(os.TempDir(), name), os.O_CREATE|os.O_RDWR|untrustedName, 0o600)
}

// SetMark sets or clears a numbered mark of this process on a file. Marks end with the process
// and when the file is closed. A process that sets a mark must also have set all lower ones.
func SetMark(f *os.File, mark int64, set bool) error {
	return withDescriptor(f, func(fd uintptr) error { return setMark(fd, mark, set) })
}

// Marked reports whether another process has set a mark on a file.
func Marked(f *os.File, mark int64) (set bool) {
	_ = withDescriptor(f, func(fd uintptr) error { set = marked(fd, mark); return nil }) // a closed file shows no marks
	return set
}

// withDescriptor fails, unlike f.Fd, if f is nil or is being closed.
func withDescriptor(f *os.File, fn func(fd uintptr) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = fn(fd) })
	return errors.Join(closed, err)
}
