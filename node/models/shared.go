package models

import (
	"path/filepath"
	"regexp"

	"tandem/internal/platform"
)

var probeName = regexp.MustCompile(`^probe-[0-9]{1,10}$`)

// WithProbe calls ask while the store has an empty file with a random name. A store whose HasProbe
// finds it is the same directory, whatever its path. A stored id could not tell that from a copy.
func (s *Store) WithProbe(ask func(name string)) error {
	if err := s.mayWrite(); err != nil {
		return err
	}
	f, err := platform.CreateTemp(filepath.Join(s.cfg.Dir, "partial"), "probe-")
	if err != nil {
		return scrub(err)
	}
	defer s.discard(f)
	ask(filepath.Base(f.Name()))
	return nil
}

// HasProbe reports whether the file of another store's WithProbe is in this one.
func (s *Store) HasProbe(name string) bool {
	if !probeName.MatchString(name) {
		return false
	}
	_, found := isFile(filepath.Join(s.cfg.Dir, "partial", name))
	return found
}
