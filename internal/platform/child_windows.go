package platform

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// handlesVariable lists the handles that a child inherits.
const handlesVariable = "TANDEM_INHERITED_HANDLES"

// namedPipe connects two ends, of which the first is overlapped and so waits in Go's poller. No
// other process can use the name, because the pipe has one instance.
func namedPipe(secondFlags uint32) (first *os.File, second windows.Handle, err error) {
	const bufferSize = 64 << 10
	name, _ := windows.UTF16PtrFromString(`\\.\pipe\tandem-` + rand.Text()) // it has no NUL
	server, err := windows.CreateNamedPipe(name, windows.PIPE_ACCESS_DUPLEX|windows.FILE_FLAG_OVERLAPPED|windows.FILE_FLAG_FIRST_PIPE_INSTANCE,
		windows.PIPE_TYPE_BYTE|windows.PIPE_REJECT_REMOTE_CLIENTS, 1, bufferSize, bufferSize, 0, nil)
	if err != nil {
		return nil, 0, err
	}
	if second, err = windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, 0, nil, windows.OPEN_EXISTING, secondFlags, 0); err != nil {
		windows.CloseHandle(server)
		return nil, 0, err
	}
	return os.NewFile(uintptr(server), "pipe"), second, nil
}

// descriptor is the child's end of a connection. It is no os.File, which would join this
// process's poller, and a handle can belong to only one.
type descriptor = windows.Handle

func closeDescriptor(d descriptor) { windows.CloseHandle(d) }

func connectedPair() (*os.File, descriptor, error) { return namedPipe(windows.FILE_FLAG_OVERLAPPED) }

// Pipe returns a pipe for C code to write to. A read blocks no thread.
func Pipe() (r, w *os.File, err error) {
	r, other, err := namedPipe(0)
	if err != nil {
		return nil, nil, err
	}
	return r, os.NewFile(uintptr(other), "pipe"), nil
}

// childJob is a job object that kills its processes when its only handle is closed, which
// happens when this process ends.
var childJob = sync.OnceValues(func() (windows.Handle, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return 0, err
	}
	var limits windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE | windows.JOB_OBJECT_LIMIT_DIE_ON_UNHANDLED_EXCEPTION
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	return job, err
})

func startBound(cmd *exec.Cmd, memory *os.File, conns []descriptor) error {
	job, err := childJob()
	if err != nil {
		return fmt.Errorf("creating a job object: %w", err)
	}
	// With a hidden console of its own, the child gets no events of this one's.
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NO_WINDOW}
	list := handlesVariable + "="
	for _, h := range append([]descriptor{windows.Handle(memory.Fd())}, conns...) {
		if err := windows.SetHandleInformation(h, windows.HANDLE_FLAG_INHERIT, windows.HANDLE_FLAG_INHERIT); err != nil {
			return err
		}
		cmd.SysProcAttr.AdditionalInheritedHandles = append(cmd.SysProcAttr.AdditionalInheritedHandles, syscall.Handle(h))
		list += fmt.Sprint(h, " ")
	}
	cmd.Env = append(cmd.Environ(), list)
	if err := cmd.Start(); err != nil {
		return err
	}
	// If this fails, the child has ended already, or still ends when its connections close.
	_ = cmd.Process.WithHandle(func(process uintptr) { _ = windows.AssignProcessToJobObject(job, windows.Handle(process)) })
	return nil
}

func inheritedFiles(n int) (files []*os.File, err error) {
	list := os.Getenv(handlesVariable)
	for number := range strings.FieldsSeq(list) {
		if h, err := strconv.ParseUint(number, 10, 64); err == nil && windows.SetHandleInformation(windows.Handle(h), windows.HANDLE_FLAG_INHERIT, 0) == nil {
			files = append(files, os.NewFile(uintptr(h), "inherited handle"))
		}
	}
	if len(files) != n {
		return nil, fmt.Errorf("%s=%q does not name %d inherited handles", handlesVariable, list, n)
	}
	return files, nil
}

// Task Manager, taskkill and Go terminate a process with code 1, and PowerShell with -1.
func killed(state *os.ProcessState, silent bool) bool {
	code := int32(state.ExitCode())
	return code == -1 || code == 1 && silent
}

// Executable names this program.
func Executable() (string, error) { return os.Executable() }

func attractOOMKiller() {}

// OOMKills is 0 on this system.
func OOMKills() int { return 0 }
