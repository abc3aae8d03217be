//go:build !linux

package node

import (
	"errors"
	"os"
	"syscall"
)

// lockHolder is not known here.
func lockHolder(*os.File) int { return 0 }

// freeSpace is the space that an ordinary user can still use on the disk of a directory.
func freeSpace(dir string) (int64, bool) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, false
	}
	return int64(st.Bavail) * int64(st.Bsize), true
}

// dontFragment has no way here that works for both IPv4 and IPv6.
func dontFragment(syscall.RawConn) error { return errors.ErrUnsupported }
