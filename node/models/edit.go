package models

import (
	"errors"
	"fmt"
	"os"
	"time"

	"tandem/internal/platform"
)

// Delete removes a name of the store's own, and its file if no other name means
// it. Models that are read in place give a *ReadOnlyError.
func (s *Store) Delete(name string) error {
	e, err := s.deletable(name)
	if err != nil {
		return err
	}
	s.edits.Lock()
	defer s.edits.Unlock()
	if err := os.Remove(s.manifestPath(e.name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return scrub(err)
	}
	defer s.scan()
	return s.removeUnused(e.parts)
}

// removeUnused deletes those blobs among parts that no name refers to. The caller holds edits.
func (s *Store) removeUnused(parts []Part) error {
	defer s.removeDanglingLinks()
	if len(parts) == 0 {
		return nil
	}
	used, ok := s.usedBlobs()
	for _, p := range parts {
		if !ok || p.Digest == "" || used[p.Digest] {
			continue
		}
		if err := s.remove(s.blobPath(p.Digest)); platform.Busy(err) {
			s.busy = append(s.busy, p)
		} else if err != nil {
			return scrub(err)
		}
	}
	return nil
}

// MayDelete refuses what Delete would refuse.
func (s *Store) MayDelete(name string) error {
	_, err := s.deletable(name)
	return err
}

func (s *Store) deletable(name string) (*entry, error) {
	n, err := ParseName(name)
	if err != nil {
		return nil, err
	}
	e, err := s.find(name)
	switch {
	case err != nil:
		return nil, err
	case e.name.key() != n.key():
		return nil, fmt.Errorf("%w: %s; %s is here", ErrNotFound, quote(name), e.shown)
	case e.fixed != "":
		return nil, &ReadOnlyError{Name: e.shown, Reason: e.fixed}
	}
	return e, s.mayWrite()
}

// mayReplace refuses a manifest whose name must go on meaning e, which may be nil.
func (m *manifest) mayReplace(e *entry) error {
	switch {
	case e == nil:
		return nil
	case e.source == File || e.source == BuiltIn:
		return &ReadOnlyError{Name: e.shown, Reason: e.fixed}
	case m.Replica && !e.replica && e.name.key() == m.parsed.key():
		return fmt.Errorf("another model is called %s on this node", e.shown)
	}
	return nil
}

// publish makes a name mean a file, unless it is one that cannot be changed.
func (s *Store) publish(m *manifest) error {
	s.edits.Lock()
	defer s.edits.Unlock()
	if m.Replica {
		s.scan() // another process may have taken the name during the copy
	}
	if err := m.mayReplace(s.lookup(m.parsed)); err != nil {
		return err
	}
	if err := m.checkContent(); err != nil {
		return err
	}
	for _, p := range m.files() {
		if _, ok := isFile(s.blobPath(p.Digest)); p.Digest != "" && !ok {
			return fmt.Errorf("blob sha256:%s: %w", p.Digest, ErrNotFound)
		}
	}
	if _, err := s.model(s.ownEntry(m)); err != nil {
		return err
	}
	m.Created = s.now().UTC()
	if m.Modified.IsZero() {
		m.Modified = s.nextVersion(m)
	}
	previous, _ := s.readManifest(s.manifestPath(m.parsed))
	if err := s.writeManifest(m); err != nil {
		return err
	}
	s.scan()
	s.peers.wake()
	if previous != nil {
		_ = s.removeUnused(previous.files()) // clean retries at a later start
	}
	return nil
}

// nextVersion is later than every version of a name, unless its latest file stays the same.
func (s *Store) nextVersion(m *manifest) time.Time {
	var newest time.Time
	if s.cfg.Newest != nil {
		newest = s.cfg.Newest(m.shown())
	}
	if e := s.lookup(m.parsed); e != nil {
		if before, err := s.model(e); err == nil && !before.Modified.Before(newest) {
			if before.Digest != "" && before.Digest == identity(m.files()) {
				return before.Modified
			}
			newest = before.Modified
		}
	}
	if m.Created.After(newest) {
		return m.Created
	}
	return newest.Add(time.Millisecond)
}
