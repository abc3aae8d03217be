// Package ownfiles tells the files that tandem has made from others in the same directory, and
// deletes only the former. An owner may point tandem at a directory that has other uses, or put
// files, links and disks into one of tandem's.
package ownfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"tandem/internal/platform"
)

// Layout has the exact names of what tandem makes in a directory.
type Layout struct{ paths *regexp.Regexp }

// NewLayout takes regular expressions for paths relative to the directory, with slashes. As in
// `ls -F`, the path of a directory ends in "/", and that of a symbolic link in "@".
func NewLayout(patterns ...string) Layout {
	return Layout{regexp.MustCompile(`(?s)^(` + strings.Join(patterns, "|") + `)$`)}
}

// Has reports whether a path, written as for NewLayout, is one of tandem's.
func (l Layout) Has(path string) bool { return l.paths.MatchString(path) }

// Listing is the content of a directory.
type Listing struct {
	Files []string // tandem's files and links
	Dirs  []string // the directory and tandem's subdirectories, deepest first
	// Foreign has all other entries, without their content. A directory on another file system
	// than its parent is always foreign.
	Foreign []string
}

// List follows no link: if dir is one, it is foreign itself. A missing dir is empty.
func (l Layout) List(dir string) (Listing, error) {
	var found Listing
	info, err := os.Lstat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return found, nil
	case err != nil:
		return found, err
	case !info.IsDir():
		return Listing{Foreign: []string{dir}}, nil
	}
	err = l.walk(dir, info, "", &found)
	return found, err
}

func (l Layout) walk(dir string, dirInfo fs.FileInfo, prefix string, found *Listing) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		name := prefix + e.Name()
		info, statErr := os.Lstat(path)
		switch {
		case errors.Is(statErr, fs.ErrNotExist):
		case statErr != nil:
			err = errors.Join(err, statErr)
		case info.Mode().IsRegular() && l.paths.MatchString(name), info.Mode()&fs.ModeSymlink != 0 && l.paths.MatchString(name+"@"):
			found.Files = append(found.Files, path)
		case info.IsDir() && l.paths.MatchString(name+"/") && platform.SameDevice(info, dirInfo):
			err = errors.Join(err, l.walk(path, info, name+"/", found))
		default:
			found.Foreign = append(found.Foreign, path)
		}
	}
	found.Dirs = append(found.Dirs, dir)
	return err
}

// Remove deletes tandem's files, and then those of its directories that are empty.
func (l Listing) Remove() (err error) {
	for _, path := range l.Files {
		if failure := os.Remove(path); !errors.Is(failure, fs.ErrNotExist) {
			err = errors.Join(err, failure)
		}
	}
	for _, dir := range l.Dirs {
		_ = os.Remove(dir) // it stays if it has foreign files, or is a mount point
	}
	return err
}

// Remove lists dir and deletes what is tandem's. After an error in the listing it deletes nothing.
func (l Layout) Remove(dir string) error {
	found, err := l.List(dir)
	if err != nil {
		return err
	}
	return found.Remove()
}

// Move moves tandem's files from one directory to another on the same file system. That is a
// single rename, unless from has foreign entries or to exists. If from is a link, the link moves.
func (l Layout) Move(from, to string) error {
	found, err := l.List(from)
	if err != nil {
		return err
	}
	target, err := os.Lstat(to)
	isNew := errors.Is(err, fs.ErrNotExist)
	switch {
	case err != nil && !isNew:
		return err
	case len(found.Dirs) == 0, isNew && len(found.Foreign) == 0:
		return platform.Rename(from, to)
	case !isNew && !target.IsDir():
		return fmt.Errorf("%s is a file or a link, but tandem needs a directory of that name; move it away", to)
	}
	for _, path := range found.Files {
		name, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		if err := platform.MkdirPrivate(filepath.Dir(filepath.Join(to, name))); err != nil {
			return err
		}
		if err := platform.Rename(path, filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return Listing{Dirs: found.Dirs}.Remove()
}
