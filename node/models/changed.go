package models

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tandem/internal/platform"
)

// A blob's name states its digest, but the owner can write to the file: an import is a hard link, and
// Hugging Face's cache links to its blobs. So a stated digest holds only for the size and modification
// time with which the store wrote or first saw the file. Any other version is hashed before its use.

// ErrChanged means that a model's file is no longer the one that was resolved or loaded.
var ErrChanged = errors.New("its file has changed")

// ErrOverwritten means that a blob of the store has other content than its digest says.
var ErrOverwritten = errors.New("its stored file has changed, as when the file from which it was imported is overwritten; import or pull it again")

// digestOf returns the digest under which a file is listed, or "" if it must be computed first.
// p has the size and time of the file, and the digest that its name states, if any.
func (s *Store) digestOf(p Part) (string, error) {
	known := s.knownDigest(p)
	if p.Digest == "" || p.Path != s.blobPath(p.Digest) { // read in place: its name means whatever it holds
		return known, nil
	}
	if known == "" {
		if list, err := s.keptManifest(p.Digest); err == nil && list.Size != p.Size {
			return "", ErrOverwritten
		}
	} else if known != p.Digest {
		return "", ErrOverwritten
	}
	return p.Digest, nil // if it is not known, confirm decides before the file is used
}

// knownDigest is the digest of this version of a file, or "". It believes the stated digest of a file
// that it sees for the first time, except for a blob that was written after it got a model's name.
func (s *Store) knownDigest(p Part) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.Digest != "" && !s.mu.seen[p.Path] {
		s.mu.seen[p.Path] = true
		s.mu.unsaved = true
		if s.mu.digests[p.version()] == "" && !s.namedBeforeLocked(p.Path, p.modified) {
			s.mu.digests[p.version()] = p.Digest
		}
	}
	return s.mu.digests[p.version()]
}

func (s *Store) namedBeforeLocked(path string, written time.Time) bool {
	for _, e := range s.mu.index {
		if !e.created.IsZero() && e.created.Before(written) && slices.Contains(pathsOf(e.parts), path) {
			return true
		}
	}
	return false
}

// confirm hashes a file unless this version is known to have its digest. The error is a *BrokenError,
// or the reason why ctx ended.
func (s *Store) confirm(ctx context.Context, f modelFile) error {
	if f.Digest == "" || s.knownDigest(f.Part) == f.Digest {
		return nil
	}
	defer s.peers.want(f.Path)()
	defer s.saveDigests()
	_, err := s.makeManifest(ctx, f)
	if _, differs := errors.AsType[*DigestError](err); differs {
		return &BrokenError{Name: f.Name, Err: ErrOverwritten}
	}
	return err
}

// confirmedFile is byDigest for a caller that uses the file's bytes without a chunk list.
func (s *Store) confirmedFile(ctx context.Context, digest string) (modelFile, error) {
	f, err := s.byDigest(digest)
	if err != nil {
		return f, err
	}
	return f, s.confirm(ctx, f)
}

// blobPart describes the blob hex as it is on the disk now.
func (s *Store) blobPart(hex string, info fs.FileInfo) Part {
	return Part{Digest: hex, Path: s.blobPath(hex), Size: info.Size(), modified: info.ModTime()}
}

// blobChanged reports whether a blob is known or found to have other content than its name says.
func (s *Store) blobChanged(hex string, info fs.FileInfo) bool {
	p := s.blobPart(hex, info)
	if _, err := s.digestOf(p); err != nil || s.peers.damage(p.version()) != nil || s.overwrittenInTrash(hex) {
		return true
	}
	return s.confirm(context.Background(), modelFile{Part: p}) != nil
}

// noteBlob records the version of a blob whose content has just been verified.
func (s *Store) noteBlob(hex string) {
	if info, ok := isFile(s.blobPath(hex)); ok {
		s.noteDigest(s.blobPart(hex, info).version(), hex)
		s.saveDigests()
	}
}

// matches reports whether a file still has the size and time with which it was listed.
func (p Part) matches(info fs.FileInfo) bool {
	return info.Size() == p.Size && info.ModTime().Equal(p.modified)
}

// SameFiles reports whether two results of Resolve saw the same versions of the same files.
func (m *Model) SameFiles(other Model) bool {
	return slices.EqualFunc(m.files(), other.files(), func(a, b Part) bool { return a.version() == b.version() })
}

// Watch notices changes to the files of a model that is in use. Each check costs one stat for each
// file. A nil Watch notices nothing.
type Watch struct {
	files []Part
	infos []fs.FileInfo // of files, to recognize them
}

// Watch makes sure that a model's files are those that its digests stand for, and begins to watch
// them. Call it before they are opened. It reads only a blob whose size or time has changed. The error is
// ErrChanged, a *BrokenError, or the reason why ctx ended.
func (s *Store) Watch(ctx context.Context, m Model) (*Watch, error) {
	if m.Source == BuiltIn && m.written.IsZero() { // it has no file
		return nil, nil
	}
	w := &Watch{files: m.files()}
	for _, p := range w.files {
		info, err := statOpened(p.Path)
		if err != nil || !p.matches(info) {
			return nil, ErrChanged
		}
		if err := s.confirm(ctx, modelFile{p, m.Name}); err != nil {
			return nil, err
		}
		w.infos = append(w.infos, info)
	}
	return w, nil
}

// WatchStage is Watch for the layers at a path, of the model with a digest. The store's slices are
// copies, which nobody else writes to, so for them it returns nil.
func (s *Store) WatchStage(ctx context.Context, digest, path string) (*Watch, error) {
	if strings.HasPrefix(path, filepath.Join(s.cfg.Dir, "slices")+string(filepath.Separator)) {
		return nil, nil
	}
	list, err := s.List(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(list, func(m Model) bool { return m.Digest == digest && m.Path == path })
	if i < 0 {
		return nil, ErrChanged
	}
	return s.Watch(ctx, list[i])
}

// statOpened is os.Stat with the identity of the file, which Windows would otherwise look up later.
func statOpened(path string) (fs.FileInfo, error) {
	f, err := platform.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Stat()
}

// Overwritten reports whether one of the files was written to. A file that was deleted, or replaced by
// a rename, keeps its content for whoever has it mapped.
func (w *Watch) Overwritten() bool {
	return w.any(func(i int, now fs.FileInfo) bool {
		return now != nil && !w.files[i].matches(now) && os.SameFile(w.infos[i], now)
	})
}

// Outdated reports whether opening the files again could give other content.
func (w *Watch) Outdated() bool {
	return w.any(func(i int, now fs.FileInfo) bool { return now == nil || !w.files[i].matches(now) })
}

// any passes nil for a file that is gone.
func (w *Watch) any(differs func(i int, now fs.FileInfo) bool) bool {
	if w == nil {
		return false
	}
	for i, p := range w.files {
		now, _ := os.Stat(p.Path)
		if differs(i, now) {
			return true
		}
	}
	return false
}
