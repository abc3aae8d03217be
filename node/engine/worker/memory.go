package worker

import (
	"fmt"
	"os"
	"unsafe"

	"tandem/internal/platform"
)

// memory is the buffer that both processes map. It belongs to the owner lane, holds the
// bulk data of one call and only grows.
type memory struct {
	file *os.File
	data []byte
	used int
}

// span is a range of the shared memory.
type span struct{ Offset, Len int }

// reserve adds n bytes to the current call. They are accessible after commit.
func (m *memory) reserve(n int) span {
	s := span{m.used, n}
	m.used += (n + 63) &^ 63
	return s
}

// commit makes room for what was reserved. The next reserve begins a new call.
func (m *memory) commit() error {
	const unit = 1 << 20
	size := (m.used + unit - 1) / unit * unit
	if m.used = 0; size <= len(m.data) {
		return nil
	}
	if err := platform.Grow(m.file, int64(size)); err != nil {
		return fmt.Errorf("worker: allocating %d bytes of shared memory: %w", size, err)
	}
	return m.remap(size)
}

func (m *memory) remap(size int) error {
	if size <= len(m.data) {
		return nil
	}
	data, err := platform.Map(m.file, size, true)
	if err != nil {
		return fmt.Errorf("worker: mapping %d bytes of shared memory: %w", size, err)
	}
	m.unmap()
	m.data = data
	return nil
}

func (m *memory) unmap() {
	if m.data != nil {
		_ = platform.Unmap(m.data) // fails only for a slice that Map did not return
		m.data = nil
	}
}

func (m *memory) bytes(s span) []byte {
	if s.Len == 0 {
		return nil
	}
	return m.data[s.Offset : s.Offset+s.Len : s.Offset+s.Len]
}

func (m *memory) floats(s span) []float32 {
	return unsafe.Slice((*float32)(unsafe.Pointer(unsafe.SliceData(m.bytes(s)))), s.Len/4)
}
