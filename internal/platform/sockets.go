package platform

import (
	"net"
	"syscall"
)

// SocketBuffer is the smaller of a socket's two buffers, in bytes as they were requested; 0 if
// that is unknown.
func SocketBuffer(udp *net.UDPConn) (size int) {
	if raw, err := udp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { size = socketBuffer(fd) }) // a closed socket has none
	}
	return size
}

// FailFast is a net.Dialer's Control that reports a refused TCP connection at once. Windows would
// repeat the attempt for about 2 s; now it does not repeat a lost one either.
func FailFast(_, _ string, c syscall.RawConn) error { return c.Control(failFast) }
