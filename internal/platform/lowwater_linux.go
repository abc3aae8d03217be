package platform

import "syscall"

// SetLowWater asks the kernel to wake a reader of a TCP socket only once that many bytes have
// arrived, or the connection has ended. It is a hint, which only Linux follows.
func SetLowWater(socket syscall.Conn, bytes int) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { // the next read reports a closed socket
		// An old kernel may wait forever for more than its receive buffer holds.
		buffer, _ := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF)
		_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, max(min(bytes, buffer/4), 1))
	})
}
