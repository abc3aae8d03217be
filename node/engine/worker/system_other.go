//go:build !linux

package worker

import (
	"os"
	"syscall"
)

func memoryFile() (*os.File, error) {
	f, err := os.CreateTemp("", "tandem-worker-")
	if err == nil {
		os.Remove(f.Name())
	}
	return f, err
}

// allocate writes the file, so that a full disk is an error here and no SIGBUS later.
func allocate(f *os.File, size int64) error {
	_, err := f.WriteAt(make([]byte, size), 0)
	return err
}

// processAttributes keeps Ctrl-C from the worker, since the node drains first. If the
// worker is stopped when the node ends, its orphaned group gets SIGHUP.
func processAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func executable() (string, error) { return os.Executable() }

func attractOOMKiller() {}

func oomKills() int { return 0 }
