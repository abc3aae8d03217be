package bulk

import (
	"unsafe"

	"golang.org/x/sys/cpu"
)

const (
	lineBytes = 64
	// streamMin is worth the fence at the end of streamLines.
	streamMin = 16 << 10
)

// stream copies between buffers of one length with non-temporal stores. Ordinary stores first read
// the lines that they overwrite.
func stream(dst, src []byte) {
	if len(dst) < streamMin || !cpu.X86.HasAVX2 {
		copy(dst, src)
		return
	}
	head := int(-uintptr(unsafe.Pointer(&dst[0])) % lineBytes)
	end := head + (len(dst)-head)/lineBytes*lineBytes
	copy(dst[:head], src)
	streamLines(&dst[head], &src[head], end-head)
	copy(dst[end:], src[end:])
}

// streamLines needs dst and n to be positive multiples of lineBytes.
//
//go:noescape
func streamLines(dst, src *byte, n int)
