//go:build unix

package platform

import (
	"os"

	"golang.org/x/sys/unix"
)

func allocate(size int) ([]byte, error) {
	return unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
}

func free(memory []byte) error { return unix.Munmap(memory) }

func mapFile(f *os.File, size int, writable bool) ([]byte, error) {
	protection := unix.PROT_READ
	if writable {
		protection |= unix.PROT_WRITE
	}
	return unix.Mmap(int(f.Fd()), 0, size, protection, unix.MAP_SHARED)
}

func unmap(mapping []byte) error { return unix.Munmap(mapping) }
