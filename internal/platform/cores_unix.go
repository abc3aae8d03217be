//go:build unix

package platform

// ComputeAtFullSpeed does nothing on this system.
func ComputeAtFullSpeed() {}
