package platform

import (
	"unsafe"

	"golang.org/x/sys/windows"
)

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

func failFast(fd uintptr) {
	const setInitialRTO = windows.IOC_IN | windows.IOC_VENDOR | 17 // SIO_TCP_INITIAL_RTO
	parameters := struct {
		rtt             uint16
		retransmissions uint8
	}{0xffff, 0xfe} // the default; none
	// Without the option, a refusal looks like silence.
	_ = windows.WSAIoctl(windows.Handle(fd), setInitialRTO, (*byte)(unsafe.Pointer(&parameters)), uint32(unsafe.Sizeof(parameters)), nil, 0, new(uint32), nil, 0)
}

// MulticastFollowsRoutes is false: Windows takes the interface with the lowest metric, which is
// often that of a virtual machine.
const MulticastFollowsRoutes = false
