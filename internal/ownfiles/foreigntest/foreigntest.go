// Package foreigntest puts an owner's files in the way of code that deletes, for tests.
package foreigntest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tandem/internal/platform"
)

// Write creates files in dir, with their parents. Each contains its name.
func Write(t testing.TB, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(name), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

// Plant is Write for files that must still be there, unchanged, when the test ends.
func Plant(t testing.TB, dir string, names ...string) {
	t.Helper()
	Write(t, dir, names...)
	t.Cleanup(func() {
		for _, name := range names {
			if data, err := os.ReadFile(filepath.Join(dir, name)); string(data) != name {
				t.Errorf("the owner's file %s has %.40q: %v", name, data, err)
			}
		}
	})
}

// PlantLinked makes link lead to a new directory, and plants files there. On Windows, where
// links need a privilege, it makes no link.
func PlantLinked(t testing.TB, link string, names ...string) {
	t.Helper()
	dir := t.TempDir()
	if platform.Symlinks {
		if err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(dir, link)); err != nil {
			t.Fatal(err)
		}
		dir = link
	}
	Plant(t, dir, names...)
}

// WantGone fails the test if dir has one of some entries.
func WantGone(t testing.TB, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s is still there: %v", name, err)
		}
	}
}
