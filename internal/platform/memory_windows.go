package platform

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"unsafe"

	"github.com/shirou/gopsutil/v4/process"
	"golang.org/x/sys/windows"
)

// Windows counts the mapped pages in a working set as taken.
func reclaimable(*process.Process) uint64 { return 0 }

func bytesAt(address uintptr, size int) []byte {
	return unsafe.Slice((*byte)(unsafe.Add(nil, address)), size)
}

func addressOf(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }

func allocate(size int) ([]byte, error) {
	address, err := windows.VirtualAlloc(0, uintptr(size), windows.MEM_RESERVE|windows.MEM_COMMIT, windows.PAGE_READWRITE)
	if err != nil {
		return nil, err
	}
	return bytesAt(address, size), nil
}

func free(memory []byte) error { return windows.VirtualFree(addressOf(memory), 0, windows.MEM_RELEASE) }

func mapFile(f *os.File, size int, writable bool) ([]byte, error) {
	protection, access := uint32(windows.PAGE_READONLY), uint32(windows.FILE_MAP_READ)
	if writable {
		protection, access = windows.PAGE_READWRITE, windows.FILE_MAP_WRITE
	}
	section, err := windows.CreateFileMapping(windows.Handle(f.Fd()), nil, protection, uint32(size>>32), uint32(size), nil)
	if err != nil {
		return nil, err
	}
	defer windows.CloseHandle(section) // the view keeps it
	address, err := windows.MapViewOfFile(section, access, 0, 0, uintptr(size))
	if err != nil {
		return nil, err
	}
	return bytesAt(address, size), nil
}

func unmap(mapping []byte) error { return windows.UnmapViewOfFile(addressOf(mapping)) }

// Windows writes a temporary file to disk only under memory pressure.
func sharedMemory() (*os.File, error) {
	name := filepath.Join(os.TempDir(), sharedMemoryName+"-"+rand.Text())
	h, err := createFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600, windows.FILE_ATTRIBUTE_TEMPORARY|windows.FILE_FLAG_DELETE_ON_CLOSE)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(h), name), nil
}

// A mapping extends its file, even while other processes have it mapped.
func grow(f *os.File, size int64) error {
	mapping, err := mapFile(f, int(size), true)
	if err != nil {
		return err
	}
	return unmap(mapping)
}

// AdviseHugePages does nothing on this system.
func AdviseHugePages([]byte) {}

// Populate is not supported on this system.
func Populate([]byte) error { return errors.ErrUnsupported }
