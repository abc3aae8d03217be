package platform

import (
	"strings"
	"syscall"
	"time"

	"github.com/shirou/gopsutil/v4/process"
)

// CPUTime is the processor time that a process has used.
func CPUTime(pid int) (time.Duration, error) {
	t, err := (&process.Process{Pid: int32(pid)}).Times()
	if err != nil {
		return 0, err
	}
	return time.Duration((t.User + t.System) * float64(time.Second)), nil
}

// PeakMemory is the largest resident size that this process has had; 0 if that is unknown.
func PeakMemory() int64 { return peakMemory() }

// KernelVersion is "" if it is unknown.
func KernelVersion() string { return strings.TrimSpace(kernelVersion()) }

// ProcessorName is "" if it is unknown.
func ProcessorName() string { return strings.TrimSpace(processorName()) }

// DontFragment keeps the system from fragmenting the packets of an IPv4 or IPv6 socket.
func DontFragment(c syscall.RawConn) error {
	var err4, err6 error
	err := c.Control(func(fd uintptr) { err4, err6 = dontFragment(fd) })
	if err == nil && err4 != nil {
		err = err6
	}
	return err
}
