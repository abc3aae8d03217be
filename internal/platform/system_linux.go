package platform

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/shirou/gopsutil/v4/process"
	"golang.org/x/sys/unix"
)

// Linux reports twice the size of a socket buffer that it grants.
const socketBufferFactor = 2

// Preallocate reserves disk space for a range of a file without changing its length, where the
// file system can.
func Preallocate(f *os.File, from, n int64) error {
	for {
		err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, from, n)
		if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
			return nil
		}
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// AdviseHugePages asks for huge pages, which make faults and TLB misses rarer.
func AdviseHugePages(memory []byte) { _ = unix.Madvise(memory, unix.MADV_HUGEPAGE) } // a kernel may have none

// Populate faults memory in without changing it, so it may be in use meanwhile. Kernels before 5.14 refuse.
func Populate(memory []byte) error { return unix.Madvise(memory, unix.MADV_POPULATE_WRITE) }

func reclaimable(p *process.Process) uint64 {
	detail, err := p.MemoryInfoEx()
	if err != nil {
		return 0
	}
	return detail.Shared
}

func sharedMemory() (*os.File, error) {
	fd, err := unix.MemfdCreate(sharedMemoryName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), sharedMemoryName), nil
}

func grow(f *os.File, size int64) error { return f.Truncate(size) }

// Pdeathsig ends a child that is too stuck to notice that its connections have closed.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// Executable names this program, even after an upgrade has replaced its file.
func Executable() (string, error) {
	running := fmt.Sprintf("/proc/%d/exe", os.Getpid())
	path, err := os.Executable()
	now, _ := os.Stat(path)
	if own, statErr := os.Stat(running); statErr == nil && !os.SameFile(own, now) {
		return running, nil
	}
	return path, err
}

// attractOOMKiller makes the kernel choose this process before its parent.
func attractOOMKiller() { _ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0) }

// OOMKills counts the machine's out-of-memory kills, those of control groups included.
func OOMKills() int {
	text, _ := os.ReadFile("/proc/vmstat")
	_, rest, _ := strings.Cut(string(text), "\noom_kill ")
	count, _, _ := strings.Cut(rest, "\n")
	n, _ := strconv.Atoi(count)
	return n
}
