package platform

import "golang.org/x/sys/windows"

// Errors of sockets. On Windows those of package syscall match nothing.
const (
	ErrRefused            = windows.WSAECONNREFUSED
	ErrAddressInUse       = windows.WSAEADDRINUSE
	ErrAddressUnavailable = windows.WSAEADDRNOTAVAIL
	ErrPortForbidden      = windows.WSAEACCES
	ErrMessageSize        = windows.WSAEMSGSIZE
)

func socketBuffer(fd uintptr) int {
	receive, _ := windows.GetsockoptInt(windows.Handle(fd), windows.SOL_SOCKET, windows.SO_RCVBUF)
	send, _ := windows.GetsockoptInt(windows.Handle(fd), windows.SOL_SOCKET, windows.SO_SNDBUF)
	return min(receive, send)
}
