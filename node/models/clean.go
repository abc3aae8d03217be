package models

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	partialKept = 7 * 24 * time.Hour // an interrupted download is kept for so long
	unnamedKept = 24 * time.Hour     // a blob that was uploaded or downloaded, but never got a name

	// unnamedPrefix and a digest name the record, in partial/, that the store has written a blob
	// which no manifest names yet.
	unnamedPrefix = "unnamed-"
)

// clean removes what crashes and abandoned transfers have left, once it is old. A blob without a
// record stays, even if no manifest names it: it may be Ollama's, or its manifest may still be on its
// way from a backup.
func (s *Store) clean() {
	if s.mayWrite() != nil {
		return
	}
	s.removeUnnamed()
	s.removeOld("partial", partialKept, nil)
	s.sweep()
}

// sweep deletes what was in use, and what has expired in the trash. It repeats until nothing is left.
func (s *Store) sweep() {
	if s.mayWrite() != nil {
		return
	}
	s.edits.Lock()
	defer s.edits.Unlock()
	if s.closed {
		return
	}
	s.expireTrash()
	dir := filepath.Join(s.cfg.Dir, "partial")
	for _, name := range dirNames(dir, maxManifests) {
		if strings.HasPrefix(name, removedPrefix) {
			_ = s.remove(filepath.Join(dir, name), temporary) // it schedules the next attempt
		}
	}
	s.removeDanglingLinks() // on Windows, a hard link keeps the space of a shard that was in use
}

// removeOld deletes the store's files in a subdirectory that were not written for some time, except
// those of the digests in used.
func (s *Store) removeOld(dir string, kept time.Duration, used map[string]bool) {
	dir = filepath.Join(s.cfg.Dir, dir)
	why := reason{text: fmt.Sprintf("it is a working file that was not used for %.0f days", kept.Hours()/24)}
	for _, name := range dirNames(dir, maxManifests) {
		path := filepath.Join(dir, name)
		if s.olderThan(path, kept) && !used[name] && !strings.HasPrefix(name, unnamedPrefix) {
			_ = s.remove(path, why) // it refuses what is not the store's
		}
	}
}

// olderThan reports whether path is a regular file that was not written for some time.
func (s *Store) olderThan(path string, age time.Duration) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() && s.now().Sub(info.ModTime()) > age
}

func (s *Store) unnamedPath(hex string) string {
	return filepath.Join(s.cfg.Dir, "partial", unnamedPrefix+hex)
}

// blobStamp tells a blob that the store wrote from one that a backup has put in its place.
func (s *Store) blobStamp(hex string) string {
	info, ok := isFile(s.blobPath(hex))
	if !ok {
		return ""
	}
	return fmt.Sprintln(info.Size(), info.ModTime().UnixNano())
}

// markUnnamed records that the store has just written a blob. If that fails, the blob is never cleaned up.
func (s *Store) markUnnamed(hex string) {
	if os.WriteFile(s.unnamedPath(hex), []byte(s.blobStamp(hex)), 0o600) == nil {
		now := s.now()
		_ = os.Chtimes(s.unnamedPath(hex), now, now) // else the system's clock dates it
	}
}

// markNamed ends the records of markUnnamed for the blobs of a manifest.
func (s *Store) markNamed(parts []Part) error {
	var err error
	for _, p := range parts {
		if p.Digest != "" {
			err = errors.Join(err, s.remove(s.unnamedPath(p.Digest), temporary))
		}
	}
	return scrub(err)
}

// removeUnnamed deletes the blobs that the store wrote for a model that was never made.
func (s *Store) removeUnnamed() {
	s.edits.Lock()
	defer s.edits.Unlock()
	use, ok := s.blobUse()
	if !ok {
		return
	}
	for _, name := range dirNames(filepath.Join(s.cfg.Dir, "partial"), maxManifests) {
		hex, isRecord := strings.CutPrefix(name, unnamedPrefix)
		if !isRecord || !hexPattern.MatchString(hex) || !s.olderThan(s.unnamedPath(hex), unnamedKept) {
			continue
		}
		stamp, err := readLimited(s.unnamedPath(hex), 100)
		if err == nil && string(stamp) == s.blobStamp(hex) && use.isFree(hex) {
			err = s.remove(s.blobPath(hex), reason{text: "it was stored for a model that was never made", digest: hex})
		}
		if err == nil {
			_ = s.remove(s.unnamedPath(hex), temporary) // the next start retries
		}
	}
}
