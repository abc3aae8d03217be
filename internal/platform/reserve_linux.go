package platform

import "golang.org/x/sys/unix"

func reserve(size int) ([]byte, error) {
	memory, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err == nil {
		_ = unix.Madvise(memory, unix.MADV_NOHUGEPAGE) // a kernel may have no huge pages
	}
	return memory, err
}

func commit([]byte) error { return nil }
