package platform

import (
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

const (
	// ErrNoSpace is the error of a full disk.
	ErrNoSpace = windows.ERROR_DISK_FULL
	errQuota   = windows.ERROR_HANDLE_DISK_FULL

	untrustedName = 0
	syncDirFlag   = os.O_WRONLY // FlushFileBuffers needs it
)

func openFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	h, err := createFile(name, flag, perm, windows.FILE_FLAG_BACKUP_SEMANTICS) // so that directories open too
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(h), name), nil
}

func createFile(name string, flag int, perm fs.FileMode, attributes uint32) (windows.Handle, error) {
	path, err := windows.UTF16PtrFromString(name)
	if err != nil {
		return 0, err
	}
	var access, disposition uint32
	if flag&os.O_WRONLY == 0 {
		access = windows.GENERIC_READ
	}
	if flag&os.O_APPEND != 0 {
		access |= windows.FILE_GENERIC_WRITE &^ windows.FILE_WRITE_DATA
	} else if flag&(os.O_WRONLY|os.O_RDWR) != 0 {
		access |= windows.GENERIC_WRITE
	}
	switch flag & (os.O_CREATE | os.O_EXCL | os.O_TRUNC) {
	case os.O_CREATE | os.O_EXCL, os.O_CREATE | os.O_EXCL | os.O_TRUNC:
		disposition = windows.CREATE_NEW
	case os.O_CREATE | os.O_TRUNC:
		disposition = windows.CREATE_ALWAYS
	case os.O_CREATE:
		disposition = windows.OPEN_ALWAYS
	case os.O_TRUNC:
		disposition = windows.TRUNCATE_EXISTING
	default:
		disposition = windows.OPEN_EXISTING
	}
	security := windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{}))}
	if flag&os.O_CREATE != 0 && perm&0o077 == 0 {
		if security.SecurityDescriptor, err = privateDescriptor(false); err != nil {
			return 0, err
		}
	}
	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	return windows.CreateFile(path, access, share, &security, disposition, attributes, 0)
}

func space(dir string) (free, size int64, err error) {
	path, err := windows.UTF16PtrFromString(dir + `\`) // a network share needs the separator
	if err != nil {
		return 0, 0, err
	}
	var available, total uint64
	err = windows.GetDiskFreeSpaceEx(path, &available, &total, nil)
	return int64(available), int64(total), err
}

func diskBytes(info fs.FileInfo) int64 { return info.Size() }

// Preallocate reserves disk space for a range of a file without changing its length. It does
// nothing on this system.
func Preallocate(*os.File, int64, int64) error { return nil }

func userDataDir() (string, error) { return os.UserCacheDir() } // %LocalAppData%
