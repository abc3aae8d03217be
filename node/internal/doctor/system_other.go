//go:build !linux

package doctor

import (
	"errors"
	"os"
	"syscall"
)

// lockHolder is not known here.
func lockHolder(*os.File) int { return 0 }

// dontFragment has no way here that works for both IPv4 and IPv6.
func dontFragment(syscall.RawConn) error { return errors.ErrUnsupported }
