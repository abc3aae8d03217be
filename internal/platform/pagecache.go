package platform

import "os"

// DropPageCache writes a file out and has the system forget its pages, so that the next read
// comes from the disk. It reports whether that worked, which it does only on Linux.
func DropPageCache(path string) bool { return dropPageCache(path) }

// ReopenDirect opens a file again, for writes that bypass the page cache. Their memory, offset and
// length must be whole pages. It works only on Linux, and not on every file system.
func ReopenDirect(f *os.File) (*os.File, error) { return reopenDirect(f) }
