package platform

import "golang.org/x/sys/windows"

// Windows does not overcommit: committed pages count against RAM and the page file, even unused.
func reserve(size int) ([]byte, error) {
	address, err := windows.VirtualAlloc(0, uintptr(size), windows.MEM_RESERVE, windows.PAGE_NOACCESS)
	if err != nil {
		return nil, err
	}
	return bytesAt(address, size), nil
}

func commit(part []byte) (err error) {
	if len(part) > 0 {
		_, err = windows.VirtualAlloc(addressOf(part), uintptr(len(part)), windows.MEM_COMMIT, windows.PAGE_READWRITE)
	}
	return err
}
