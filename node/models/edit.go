package models

import (
	"fmt"
	"time"
)

// Order is a reason to delete a model.
type Order struct {
	Name string
	// Digest and Version, unless they are zero, are those of the file that the order's author saw.
	// The order does not concern a model that has others.
	Digest  string
	Version time.Time
	Reason  string // for the log
	// Replica confines the order to a copy that the planner made.
	Replica bool
	// Redundant says that another node has the file, so that it need not go to the trash.
	Redundant bool
}

// Removal is the result of an Order.
type Removal struct {
	Freed      int64 // bytes of disk space
	Held       int64 // bytes that are not free yet, because this or another model in the trash needs them
	Restorable bool
}

// Delete is Remove for whatever a name means now.
func (s *Store) Delete(name string) error {
	_, err := s.Remove(Order{Name: name, Reason: "the owner deleted it"})
	return err
}

// Remove deletes a name of the store's own. A model that cannot be downloaded again goes to the trash.
// The files of another are deleted at once, unless another model needs them. The error is ErrNotFound
// if the order concerns no model, and a *ReadOnlyError for one that is read in place.
func (s *Store) Remove(o Order) (r Removal, err error) {
	s.edits.Lock()
	defer s.edits.Unlock()
	s.scan() // another process may have changed the name
	e, err := s.deletable(o.Name)
	if err != nil {
		return r, err
	}
	if !s.concerns(o, e) {
		return r, fmt.Errorf("%w: %s is another file now", ErrNotFound, quote(o.Name))
	}
	m, err := s.readManifest(s.manifestPath(e.name))
	if err != nil {
		return r, err
	}
	r.Restorable = !o.Redundant && !e.downloadable()
	item := s.newTrashItem(m, stateFreeing)
	if r.Restorable {
		item.state = stateDeleted
	}
	defer s.scan()
	if err := s.moveToTrash(s.manifestPath(e.name), item); err != nil {
		return Removal{}, err
	}
	s.log.Info("deleted a model", "model", e.shown, "digest", identity(e.parts), "reason", o.Reason, "restorable", r.Restorable)
	if !r.Restorable {
		r.Freed, err = s.purge(item, o.Reason)
	}
	use, _ := s.blobUse() // an estimate will do
	for _, digest := range m.blobs() {
		if use.trashed[digest] && !use.named[digest] {
			r.Held += s.diskBytes(digest)
		}
	}
	return r, err
}

// concerns reports whether e is the model that an order is about.
func (s *Store) concerns(o Order, e *entry) bool {
	m, _ := s.model(e) // a broken model has neither digest nor version
	return (!o.Replica || e.replica) && (o.Digest == "" || o.Digest == m.Digest) && (o.Version.IsZero() || o.Version.Equal(m.Modified))
}

// downloadable reports whether a pull of its name brings a model back. A URL may have expired.
func (e *entry) downloadable() bool { return Model{Origin: e.pulledFrom()}.Named() }

// SetVersion gives a model of the store's own another Modified, unless its name means another file by now.
func (s *Store) SetVersion(model Model, version time.Time) error {
	return s.amend(model, func(m *manifest) { m.Modified = version })
}

// MarkRequested sets Requested of a model of the store's own, unless its name means another file by now.
func (s *Store) MarkRequested(model Model) error {
	return s.amend(model, func(m *manifest) { m.Requested = s.now().UTC() })
}

func (s *Store) amend(model Model, change func(*manifest)) error {
	s.edits.Lock()
	defer s.edits.Unlock()
	s.scan()
	e, err := s.deletable(model.Name)
	if err != nil || !s.concerns(Order{Digest: model.Digest, Version: model.Modified}, e) {
		return err
	}
	m, err := s.readManifest(s.manifestPath(e.name))
	if err != nil {
		return err
	}
	defer s.scan()
	change(m)
	return s.writeManifest(m)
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
		m.Requested = m.Created
	}
	if err := s.markNamed(m.files()); err != nil {
		return err
	}
	if err := s.replaceManifest(m); err != nil {
		return err
	}
	s.forgetTrashed(m)
	s.scan()
	s.peers.wake()
	return nil
}

// replaceManifest writes a manifest, and moves the model that had its name to the trash. Even a
// downloaded one goes there, because a registry serves only the latest version of a name.
func (s *Store) replaceManifest(m *manifest) error {
	previous, err := s.readManifest(s.manifestPath(m.parsed))
	if err != nil || previous.contentID() == m.contentID() {
		return s.writeManifest(m)
	}
	item := s.newTrashItem(previous, stateReplaced)
	if err := s.copyToTrash(item); err != nil {
		return err
	}
	if err := s.writeManifest(m); err != nil {
		return err
	}
	s.log.Info("moved a replaced model to the trash", "model", previous.shown(), "digest", identity(previous.files()))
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
