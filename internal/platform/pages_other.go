//go:build !linux

package platform

// Overcommits is false on this system.
func Overcommits() bool { return false }

// Discard does nothing on this system.
func Discard([]byte) {}

// AdviseSmallPages does nothing on this system.
func AdviseSmallPages([]byte) {}
