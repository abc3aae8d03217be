package compute

import "syscall"

// performanceCores is 0 where the system does not report them.
func performanceCores() int {
	cores, _ := syscall.SysctlUint32("hw.perflevel0.physicalcpu")
	return int(cores)
}
