//go:build unix

package platform

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// Shell returns a command that the system's shell interprets.
func Shell(ctx context.Context, command string) *exec.Cmd {
	return exec.CommandContext(ctx, "/bin/sh", "-c", command)
}

// Exec gives a program this process's terminal, signals and exit status. It returns only if
// the program cannot start.
func Exec(path string, args, environ []string) error {
	return syscall.Exec(path, append([]string{filepath.Base(path)}, args...), environ)
}

// Terminate asks a process to end. Windows has no such request, and kills it.
func Terminate(p *os.Process) error { return p.Signal(syscall.SIGTERM) }

// Inheritable returns a descriptor of a file that stays open across Exec.
func Inheritable(f *os.File) (int, error) { return syscall.Dup(int(f.Fd())) }
