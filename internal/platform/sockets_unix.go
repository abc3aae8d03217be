//go:build unix

package platform

import "syscall"

// Errors of sockets. On Windows those of package syscall match nothing.
const (
	ErrRefused            = syscall.ECONNREFUSED
	ErrAddressInUse       = syscall.EADDRINUSE
	ErrAddressUnavailable = syscall.EADDRNOTAVAIL
	ErrPortForbidden      = syscall.EACCES
	ErrMessageSize        = syscall.EMSGSIZE
)

func socketBuffer(fd uintptr) int {
	receive, _ := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF)
	send, _ := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_SNDBUF)
	return min(receive, send) / socketBufferFactor
}

func failFast(uintptr) {}

// MulticastFollowsRoutes says that multicast uses the interface of the default route unless a
// socket names one.
const MulticastFollowsRoutes = true
