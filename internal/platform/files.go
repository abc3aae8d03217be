package platform

import (
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"

	"github.com/rogpeppe/go-internal/robustio"
)

// OpenFile is os.OpenFile with the behaviour of Unix on every system: the file can be renamed
// or removed while it is open, and a new one whose perm excludes other users is private.
func OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	return openFile(name, flag, perm)
}

// Open is OpenFile for reading.
func Open(name string) (*os.File, error) { return openFile(name, os.O_RDONLY, 0) }

// CreateTemp makes a private file in dir, named prefix and some digits, as OpenFile would.
func CreateTemp(dir, prefix string) (f *os.File, err error) {
	for range 100 {
		name := filepath.Join(dir, prefix+strconv.FormatUint(uint64(rand.Uint32()), 10))
		if f, err = openFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); !errors.Is(err, fs.ErrExist) {
			break
		}
	}
	return f, err
}

// Rename is os.Rename. Windows refuses to replace a file that is open, for example in a virus
// scanner, so there it tries for up to 2 s.
func Rename(from, to string) error {
	if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
		return os.Rename(from, to) // robustio would wait for the file
	}
	return robustio.Rename(from, to)
}

// SyncDir makes the entries of a directory durable.
func SyncDir(dir string) error {
	d, err := openFile(dir, syncDirFlag, 0)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// Space returns the bytes that this user may still write in dir, and the size of its
// file system.
func Space(dir string) (free, size int64, err error) { return space(dir) }

// NoSpace reports whether an error comes from a full disk or quota.
func NoSpace(err error) bool { return errors.Is(err, ErrNoSpace) || errors.Is(err, errQuota) }

// DiskBytes is what a file takes on its file system, reserved space included where that is known.
func DiskBytes(info fs.FileInfo) int64 { return diskBytes(info) }

// MakePrivate removes other users' access to a file or directory.
func MakePrivate(path string, info fs.FileInfo) error {
	if IsPrivate(path, info) {
		return nil
	}
	return makePrivate(path, info)
}

// IsPrivate reports whether only the owner and administrators have access to a file or directory.
func IsPrivate(path string, info fs.FileInfo) bool { return isPrivate(path, info) }

// DataDir is the default data directory: in the local application data on Windows, and
// elsewhere as the XDG base directories say.
func DataDir() string {
	dir, err := userDataDir()
	if err != nil {
		return "tandem-data"
	}
	return filepath.Join(dir, "tandem")
}
