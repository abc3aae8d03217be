//go:build unix

package platform

import (
	"os"
	"os/exec"
	"syscall"
)

// descriptor is the child's end of a connection.
type descriptor = *os.File

func closeDescriptor(d descriptor) { d.Close() }

func connectedPair() (ours *os.File, theirs descriptor, err error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, nil, err
	}
	syscall.CloseOnExec(fds[0])
	syscall.CloseOnExec(fds[1])
	return polled(fds[0]), os.NewFile(uintptr(fds[1]), "socket"), nil
}

// polled wraps a socket so that a reader parks in Go's poller. One that blocks in a system
// call keeps the runtime's monitor thread awake, which disturbs the compute threads.
func polled(fd int) *os.File {
	_ = syscall.SetNonblock(fd, true) // a bad descriptor fails on first use
	return os.NewFile(uintptr(fd), "socket")
}

func startBound(cmd *exec.Cmd, memory *os.File, conns []descriptor) error {
	cmd.ExtraFiles, cmd.SysProcAttr = append([]*os.File{memory}, conns...), childAttributes()
	return cmd.Start()
}

func inheritedFiles(n int) ([]*os.File, error) {
	const first = 3
	syscall.CloseOnExec(first)
	files := []*os.File{os.NewFile(first, sharedMemoryName)}
	for fd := first + 1; fd < first+n; fd++ {
		syscall.CloseOnExec(fd)
		files = append(files, polled(fd))
	}
	return files, nil
}

func killed(state *os.ProcessState, _ bool) bool {
	status, _ := state.Sys().(syscall.WaitStatus)
	return status.Signaled() && status.Signal() == syscall.SIGKILL
}

// Pipe returns a pipe for C code to write to. A read blocks no thread.
func Pipe() (r, w *os.File, err error) { return os.Pipe() }
