package netpath

import (
	"encoding/binary"
	"math/bits"
	"sync"
)

const headerBytes = 8 + 8 + 4

// header precedes the data of a frame.
type header struct {
	offset uint64 // of the frame's first byte, among all that its sender has written
	ack    uint64 // how many bytes its sender has received
	size   uint32
}

func (h header) put(b []byte) {
	binary.BigEndian.PutUint64(b, h.offset)
	binary.BigEndian.PutUint64(b[8:], h.ack)
	binary.BigEndian.PutUint32(b[16:], h.size)
}

func parseHeader(b []byte) header {
	return header{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint32(b[16:])}
}

// frame is one write, which is kept until the peer has acknowledged it.
type frame struct {
	offset uint64
	wire   []byte // room for the header, then the data
}

// framePools[n] has frames with room for 2^n bytes of data.
var framePools = make([]sync.Pool, sizeClass(frameBytesMax)+1)

func sizeClass(size int) int { return bits.Len(uint(size - 1)) }

// newFrame copies data, which must not be empty.
func newFrame(data []byte) *frame {
	class := sizeClass(len(data))
	f, ok := framePools[class].Get().(*frame)
	if !ok {
		f = &frame{wire: make([]byte, headerBytes+1<<class)}
	}
	f.wire = append(f.wire[:headerBytes], data...)
	return f
}

func (f *frame) size() int   { return len(f.wire) - headerBytes }
func (f *frame) end() uint64 { return f.offset + uint64(f.size()) }
func (f *frame) free()       { framePools[sizeClass(f.size())].Put(f) }
