//go:build !linux

package platform

import "syscall"

// SetLowWater is a hint that only Linux follows.
func SetLowWater(syscall.Conn, int) {}
