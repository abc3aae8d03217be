package models

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// state is what the store remembers in its folder besides models. It may be lost.
type state struct {
	Used    string        `json:"used,omitempty"`
	Digests []knownDigest `json:"digests,omitempty"`
	// Seen are the paths of files whose stated digest holds only for a version in Digests.
	Seen []string `json:"seen,omitempty"`
}

// knownDigest is the digest of a version of a file.
type knownDigest struct {
	Path     string `json:"path"`
	Size     int64  `json:"size"`
	Modified int64  `json:"modified"` // ns since 1970
	Digest   string `json:"digest"`
}

const (
	stateFile     = "state.json"
	maxStateBytes = 4 << 20
)

// loadState adds what is remembered in dir.
func (s *Store) loadState(dir string) {
	text, err := readLimited(filepath.Join(dir, stateFile), maxStateBytes)
	if err != nil {
		return
	}
	var st state
	if json.Unmarshal(text, &st) != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.used = cmp.Or(st.Used, s.mu.used)
	for _, path := range st.Seen {
		s.mu.seen[path] = true
	}
	for _, d := range st.Digests {
		if hexPattern.MatchString(d.Digest) {
			s.mu.digests[fileID{d.Path, d.Size, d.Modified}] = d.Digest
		}
	}
}

// saveState writes what is remembered. A failure costs a computation later.
func (s *Store) saveState() {
	s.mu.Lock()
	st := state{Used: s.mu.used}
	s.mu.saved, s.mu.unsaved = s.now(), false
	for id, digest := range s.mu.digests {
		if info, err := os.Stat(id.path); err == nil && info.Size() == id.size && info.ModTime().UnixNano() == id.modified {
			st.Digests = append(st.Digests, knownDigest{id.path, id.size, id.modified, digest})
		}
	}
	for _, path := range slices.Sorted(maps.Keys(s.mu.seen)) {
		if _, ok := isFile(path); ok {
			st.Seen = append(st.Seen, path)
		}
	}
	s.mu.Unlock()
	text, err := json.Marshal(st)
	if err != nil || len(text) > maxStateBytes {
		return
	}
	to := s.derived()
	_ = to.writeFile(filepath.Join(to.cfg.Dir, stateFile), text)
}

// digestInterval bounds how often the state is written while many files are hashed.
const digestInterval = 10 * time.Second

// noteDigest remembers the digest of a file. Call saveDigests after the last one.
func (s *Store) noteDigest(id fileID, digest string) {
	s.mu.Lock()
	s.mu.digests[id], s.mu.unsaved = digest, true
	due := s.now().Sub(s.mu.saved) >= digestInterval
	s.mu.Unlock()
	if due {
		s.saveState()
	}
}

func (s *Store) saveDigests() {
	s.mu.Lock()
	unsaved := s.mu.unsaved
	s.mu.Unlock()
	if unsaved {
		s.saveState()
	}
}

// Digest is a model's Digest. Where it is not known the files are
// read, which takes a second for some hundred megabytes, and it is remembered. That pass also makes
// their chunk lists, and is shared with other callers and with PrepareSharing.
func (s *Store) Digest(ctx context.Context, name string) (string, error) {
	m, err := s.Resolve(name)
	if err != nil || m.Digest != "" {
		return m.Digest, err
	}
	defer s.saveDigests()
	parts := m.files()
	for i, p := range parts {
		if p.Digest != "" {
			continue
		}
		done := s.peers.want(p.Path)
		made, err := s.makeManifest(ctx, modelFile{p, m.Name})
		done()
		if err != nil {
			return "", err
		}
		parts[i].Digest = made.Digest
	}
	return identity(parts), nil
}
