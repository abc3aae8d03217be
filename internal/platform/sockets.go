package platform

import "net"

// SocketBuffer is the smaller of a socket's two buffers, in bytes as they were requested; 0 if
// that is unknown.
func SocketBuffer(udp *net.UDPConn) (size int) {
	if raw, err := udp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { size = socketBuffer(fd) }) // a closed socket has none
	}
	return size
}
