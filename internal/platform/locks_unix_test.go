//go:build unix

package platform

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestUnlockReachesInheritedDescriptors(t *testing.T) {
	holder, err := CreateTemp(t.TempDir(), "lock")
	must(t, err)
	_, err = TryLock(holder)
	must(t, err)
	inherited, err := unix.Dup(int(holder.Fd())) // as by a child between fork and exec
	must(t, err)
	defer unix.Close(inherited)
	must(t, Unlock(holder))
	next, err := os.Open(holder.Name())
	must(t, err)
	defer next.Close()
	if locked, err := TryLock(next); !locked {
		t.Errorf("the lock outlived Unlock: %v", err)
	}
}
