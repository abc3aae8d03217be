//go:build unix

package grammar

import (
	"time"

	"golang.org/x/sys/unix"
)

func threadTime() (time.Duration, error) {
	var cpu unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &cpu)
	return time.Duration(cpu.Nano()), err
}
