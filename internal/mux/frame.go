package mux

import (
	"encoding/binary"
	"fmt"
)

const (
	// InitialWindow is how many bytes a new stream may send before its first window update.
	InitialWindow = 256 << 10
	// BodyMax is the longest body that a session sends.
	BodyMax = 256 << 10

	headerBytes = 12
)

// Frame types. The format also has ping and go-away, which no release of tandem sends to a healthy peer.
const (
	typeData   = 0
	typeWindow = 1
)

const (
	flagSYN = 1 << iota
	flagACK
	flagFIN
	flagRST
)

type header struct {
	kind   byte
	flags  uint16
	stream uint32
	length uint32 // of the body, or the window's increment
}

func (h header) append(b []byte) []byte {
	b = append(b, 0, h.kind)
	b = binary.BigEndian.AppendUint16(b, h.flags)
	b = binary.BigEndian.AppendUint32(b, h.stream)
	return binary.BigEndian.AppendUint32(b, h.length)
}

func parseHeader(b *[headerBytes]byte) (header, error) {
	h := header{kind: b[1], flags: binary.BigEndian.Uint16(b[2:]), stream: binary.BigEndian.Uint32(b[4:]), length: binary.BigEndian.Uint32(b[8:])}
	if b[0] != 0 || h.kind > typeWindow || h.flags&flagRST != 0 {
		return h, fmt.Errorf("unsupported yamux frame of version %d, type %d and flags %#x", b[0], h.kind, h.flags)
	}
	return h, nil
}
