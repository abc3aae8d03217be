//go:build unix

package xfer

import "syscall"

func init() { endingSignals = append(endingSignals, syscall.SIGSTOP) }
