package platform

import (
	"errors"
	"os"
	"syscall"

	"github.com/shirou/gopsutil/v4/process"
	"golang.org/x/sys/unix"
)

const socketBufferFactor = 1

// Preallocate does nothing on this system.
func Preallocate(*os.File, int64, int64) error { return nil }

// AdviseHugePages does nothing on this system.
func AdviseHugePages([]byte) {}

// Populate is not supported on this system.
func Populate([]byte) error { return errors.ErrUnsupported }

func reclaimable(*process.Process) uint64 { return 0 }

func sharedMemory() (*os.File, error) {
	f, err := os.CreateTemp("", sharedMemoryName+"-")
	if err == nil {
		os.Remove(f.Name())
	}
	return f, err
}

func grow(f *os.File, size int64) error {
	_, err := f.WriteAt(make([]byte, size), 0)
	return err
}

// If the child is stopped when its parent ends, its orphaned group gets SIGHUP.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// Executable names this program.
func Executable() (string, error) { return os.Executable() }

func attractOOMKiller() {}

// OOMKills is 0 on this system.
func OOMKills() int { return 0 }

// PerformanceCores counts the physical cores of the fastest kind; 0 if that is unknown.
func PerformanceCores() int {
	if cores, err := unix.SysctlUint32("hw.perflevel0.physicalcpu"); err == nil {
		return int(cores)
	}
	cores, _ := unix.SysctlUint32("hw.physicalcpu") // before macOS 12
	return int(cores)
}
