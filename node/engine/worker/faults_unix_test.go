//go:build unix

package worker

import (
	"os"
	"syscall"
)

func freeze() { syscall.Kill(os.Getpid(), syscall.SIGSTOP) }

func abort() { syscall.Kill(os.Getpid(), syscall.SIGABRT) }
