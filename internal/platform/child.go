package platform

import (
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
)

const sharedMemoryName = "tandem-worker"

// Child is a process that cannot outlive this one.
type Child struct {
	// Conns are connections to the child. Their reads take deadlines and block no thread.
	Conns []*os.File
	// Exited is closed once the command's ProcessState is set.
	Exited <-chan struct{}
}

// StartChild starts cmd with a file of SharedMemory and n connections, which it gets from
// JoinParent. Ctrl-C does not reach it.
func StartChild(cmd *exec.Cmd, memory *os.File, n int) (Child, error) {
	exited := make(chan struct{})
	child := Child{Exited: exited}
	var theirs []descriptor
	defer func() {
		for _, d := range theirs {
			closeDescriptor(d)
		}
	}()
	for range n {
		ours, other, err := connectedPair()
		if err != nil {
			closeAll(child.Conns)
			return Child{}, err
		}
		child.Conns, theirs = append(child.Conns, ours), append(theirs, other)
	}
	started := make(chan error)
	go func() { // ends with the process
		runtime.LockOSThread() // Linux kills the child when the starting thread ends
		defer runtime.UnlockOSThread()
		defer close(exited)
		err := startBound(cmd, memory, theirs)
		if started <- err; err == nil {
			_ = cmd.Wait() // the caller reads ProcessState
		}
	}()
	if err := <-started; err != nil {
		closeAll(child.Conns)
		return Child{}, err
	}
	return child, nil
}

// JoinParent returns what StartChild gave to this process, and leaves it to the parent when
// this process ends: a service manager signals all processes, but the parent drains first.
func JoinParent(n int) (memory *os.File, conns []*os.File, err error) {
	signal.Ignore(os.Interrupt, syscall.SIGTERM)
	attractOOMKiller()
	files, err := inheritedFiles(1 + n)
	if err != nil {
		return nil, nil, err
	}
	return files[0], files[1:], nil
}

// KillSelf ends this process without running exit handlers of libraries, which might hang.
func KillSelf() {
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Kill() // Exit follows
	}
	os.Exit(1)
}

// Killed reports whether a child was killed from outside. Windows shows that only as an exit
// code, which a program that fails may use too; silent says that it printed no reason.
func Killed(state *os.ProcessState, silent bool) bool { return killed(state, silent) }

func closeAll(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
