package models

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

// Windows neither removes nor replaces a file that an engine has mapped, but lets it be renamed.
// So a file is first moved to partial/, where sweep removes it once it is unloaded. A blob that cannot
// even be renamed, as during its load, keeps its name until then.
const (
	removedPrefix = "removed-"
	sweepInterval = 5 * time.Second
)

// remove deletes a file, now or later. After an error that is platform.Busy it still has its name.
func (s *Store) remove(path string) error {
	if err := s.mayWrite(); err != nil {
		return err
	}
	aside := filepath.Join(s.cfg.Dir, "partial", removedPrefix+rand.Text())
	if os.Rename(path, aside) == nil { // Windows may keep the name of a removed file until it is closed
		path = aside
	}
	err := os.Remove(path)
	if platform.Busy(err) {
		s.sweeper.Reset(sweepInterval)
	}
	if path == aside || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// removeDir deletes a directory of files.
func (s *Store) removeDir(dir string) error {
	if err := s.mayWrite(); err != nil {
		return err
	}
	for _, name := range dirNames(dir, maxManifests) {
		_ = s.remove(filepath.Join(dir, name)) // RemoveAll reports what is left
	}
	return os.RemoveAll(dir)
}

func (s *Store) removeDirs(dirs []string) {
	for _, dir := range dirs {
		_ = s.removeDir(dir) // it is listed, and so tried again
	}
}

// replaceBlob makes a complete file the blob hex, even if a damaged one is loaded.
func (s *Store) replaceBlob(from, hex string) error {
	err := atomicfile.Rename(from, s.blobPath(hex))
	if platform.Busy(err) && s.intact(hex, 0) {
		_ = s.remove(from) // clean retries
		return nil
	}
	if platform.Busy(err) && s.remove(s.blobPath(hex)) == nil {
		err = atomicfile.Rename(from, s.blobPath(hex))
	}
	return scrub(err)
}

// sweep deletes what was in use, and repeats until nothing is left.
func (s *Store) sweep() {
	if s.mayWrite() != nil {
		return
	}
	s.edits.Lock()
	defer s.edits.Unlock()
	if s.closed {
		return
	}
	dir := filepath.Join(s.cfg.Dir, "partial")
	for _, name := range dirNames(dir, maxManifests) {
		if strings.HasPrefix(name, removedPrefix) && platform.Busy(os.Remove(filepath.Join(dir, name))) {
			s.sweeper.Reset(sweepInterval)
		}
	}
	busy := s.busy
	s.busy = nil
	_ = s.removeUnused(busy) // clean retries at a later start
}
