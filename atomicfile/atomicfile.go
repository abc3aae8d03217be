// Package atomicfile replaces files atomically and durably. A crash or power loss
// leaves either the old content or the new, and a replacement that has returned
// survives both: the file is synced before the rename and its directory after it.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"tandem/internal/platform"
)

// tempSuffix follows the target's name in the name of a temporary file.
const tempSuffix = ".new"

// Write replaces path with data. The file gets the mode perm, whatever the old
// file had. Of concurrent writers, the last to finish wins.
func Write(path string, data []byte, perm fs.FileMode) error {
	return WriteVia(filepath.Dir(path), path, data, perm)
}

// WriteVia is Write with the temporary file in tempDir, which must be on the same
// file system as path.
func WriteVia(tempDir, path string, data []byte, perm fs.FileMode) error {
	f, err := platform.CreateTemp(tempDir, tempPrefix(path))
	if err != nil {
		return err
	}
	defer Discard(f)
	if _, err := f.Write(data); err != nil {
		return err
	}
	// Private files need no chmod, which file systems without modes may refuse.
	if perm != 0o600 {
		if err := f.Chmod(perm); err != nil {
			return err
		}
	}
	return Commit(f, path)
}

// Create opens a new temporary file with mode 0600 next to path, for content that is
// streamed. Defer Discard, write the content, then call Commit.
func Create(path string) (*os.File, error) {
	return platform.CreateTemp(filepath.Dir(path), tempPrefix(path))
}

// Commit syncs the complete file f and renames it to path. It leaves f open.
func Commit(f *os.File, path string) error {
	if err := f.Sync(); err != nil {
		return err
	}
	return Rename(f.Name(), path)
}

// Discard closes a temporary file and removes it, unless it was committed.
func Discard(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// Rename is os.Rename followed by a sync of the destination's directory.
func Rename(from, to string) error {
	if err := platform.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// SyncDir makes the entries of a directory durable. It does nothing where that is
// impossible: in a write-only directory, and on some network and FUSE file systems.
func SyncDir(dir string) error {
	err := platform.SyncDir(dir)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// RemoveTemps removes the temporary files that a crash left next to path, as far as it
// can. No write to path may be in progress.
func RemoveTemps(path string) {
	dir := filepath.Dir(path)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if rest, ok := strings.CutPrefix(e.Name(), tempPrefix(path)); ok && e.Type().IsRegular() && isRandomPart(rest) {
			_ = os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}

// isRandomPart matches the 32-bit number that ends a temporary file's name. The rare one with
// fewer than six digits is left, because people name their own files "config.new" or "config.new2".
func isRandomPart(digits string) bool {
	n, err := strconv.ParseUint(digits, 10, 32)
	return err == nil && n >= 100_000
}

// tempPrefix leaves room for the random part within the 255 bytes of a file name.
func tempPrefix(path string) string {
	name := filepath.Base(path)
	return strings.ToValidUTF8(name[:min(len(name), 200)], "") + tempSuffix
}
