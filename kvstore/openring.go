package kvstore

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"tandem/kvstore/block"
)

// ringFolder is the folder of the disk tier in the store's own.
const ringFolder = "disk"

// openRing opens the disk tier in the store's directory.
func openRing(s *Store) (Disk, error) {
	ring, err := OpenRing(filepath.Join(s.opts.Dir, ringFolder), RingOptions{
		Bytes: s.opts.DiskBytes, Lost: s.lost, Pinned: s.isPinned, Log: s.opts.Log, Now: s.opts.Now,
	})
	if err != nil {
		return nil, err // not a nil *Ring in an interface
	}
	s.largest = ring.geo.record() - block.HeaderBytesMax
	s.chainMax = max(s.chainMax, ring.geo.usable())
	return ring, nil
}

// RemoveDisk deletes the blocks that a disk tier has left in a store's directory, where
// it is not wanted any more. The caller has the directory for itself.
func RemoveDisk(dir string, log *slog.Logger) {
	dir = filepath.Join(dir, ringFolder)
	var bytes int64
	var err error
	for _, name := range fileNames(dir) {
		if strings.HasPrefix(name, generationPrefix) || strings.HasPrefix(name, asidePrefix) || strings.HasPrefix(name, gonePrefix) {
			bytes += folderBytes(filepath.Join(dir, name))
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
		}
	}
	switch {
	case err != nil:
		log.Warn("the KV disk tier is off, but its contents cannot be deleted", "dir", dir, "error", err)
	case bytes > 0:
		log.Info("the KV disk tier is off, and its contents are deleted", "dir", dir, "bytes", bytes)
	}
}
