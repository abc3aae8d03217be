package worker

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

func memoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("tandem-worker", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "tandem-worker"), nil
}

func allocate(f *os.File, size int64) error { return f.Truncate(size) }

// processAttributes keeps Ctrl-C from the worker, since the node drains first. Pdeathsig
// ends a worker that is too stuck to notice its lifeline.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// executable names this program, even after an upgrade has replaced its file.
func executable() (string, error) {
	running := fmt.Sprintf("/proc/%d/exe", os.Getpid())
	path, err := os.Executable()
	now, _ := os.Stat(path)
	if own, statErr := os.Stat(running); statErr == nil && !os.SameFile(own, now) {
		return running, nil
	}
	return path, err
}

// attractOOMKiller makes the kernel choose this process before its node.
func attractOOMKiller() { _ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0) }

// oomKills counts the machine's out-of-memory kills, those of control groups included.
func oomKills() int {
	text, _ := os.ReadFile("/proc/vmstat")
	_, rest, _ := strings.Cut(string(text), "\noom_kill ")
	count, _, _ := strings.Cut(rest, "\n")
	n, _ := strconv.Atoi(count)
	return n
}
