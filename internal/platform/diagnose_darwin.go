package platform

import (
	"os"

	"golang.org/x/sys/unix"
)

// SocketBufferRemedy says how sockets get the buffers that QUIC asks for.
const SocketBufferRemedy = "sudo sysctl -w kern.ipc.maxsockbuf=8441037"

// LockHolder is 0 on this system.
func LockHolder(*os.File) int { return 0 }

func dontFragment(fd uintptr) (err4, err6 error) {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_DONTFRAG, 1), unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG, 1)
}

func peakMemory() int64 {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // it cannot fail for this process
	return usage.Maxrss
}

func kernelVersion() string {
	version, _ := unix.Sysctl("kern.osrelease")
	return version
}

func processorName() string {
	name, _ := unix.Sysctl("machdep.cpu.brand_string")
	return name
}
