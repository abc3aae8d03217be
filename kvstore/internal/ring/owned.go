package ring

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tandem/internal/ownfiles"
	"tandem/internal/platform"
)

// generationName matches the directory of a generation that is in use, set aside or being deleted.
var generationName = regexp.MustCompile(`^` + ownfiles.GenerationName + `$`)

// ownDir is the directory of a generation.
type ownDir struct {
	path string
	ownfiles.Listing
}

// ownDirs lists the generations in dir whose names have a prefix, in order. A directory counts
// if it has the exact name, and either a file of a generation or nothing at all. The ring neither
// reads, counts nor deletes anything else in dir.
func ownDirs(dir, prefix string) (dirs []ownDir) {
	for _, name := range fileNames(dir) {
		if !strings.HasPrefix(name, prefix) || !generationName.MatchString(name) {
			continue
		}
		path := filepath.Join(dir, name)
		found, _ := ownfiles.Generation.List(path) // what cannot be listed is left alone
		if len(found.Files) > 0 || len(found.Foreign) == 0 {
			dirs = append(dirs, ownDir{path, found})
		}
	}
	return dirs
}

// bytes is the disk space of a generation, with a lower bound for some files.
func (d ownDir) bytes(taken map[string]int64) (sum int64) {
	for _, path := range slices.Concat(d.Files, d.Dirs) {
		sum += max(diskBytes(path), taken[path])
	}
	return sum
}

// diskBytes is 0 for a file that has gone.
func diskBytes(path string) int64 {
	info, err := os.Lstat(path) // Windows lists an open file with an old size
	if err != nil {
		return 0
	}
	return platform.DiskBytes(info)
}

var errForeignFiles = errors.New("the directory has files of another program")

// rename gives the generation's directory another name, unless that would move foreign files.
func (g *generation) rename(name string) (path string, err error) {
	found, err := ownfiles.Generation.List(g.dir)
	if err != nil {
		return "", err
	}
	if len(found.Foreign) > 0 {
		return "", errForeignFiles
	}
	path = filepath.Join(filepath.Dir(g.dir), name)
	return path, platform.Rename(g.dir, path)
}

// remove deletes the generation's files. The directory is renamed first if possible, so that a
// start after a crash does not take what is left for a damaged generation.
func (g *generation) remove() error {
	gone, err := g.rename(gonePrefix + filepath.Base(g.dir))
	if err != nil { // for example, another program has a file open on Windows
		gone = g.dir
	}
	return ownfiles.Generation.Remove(gone)
}

// checkNoLinks refuses a generation whose writes would go through a link into another file.
func (g *generation) checkNoLinks() error {
	for _, name := range []string{dataName, indexName, forgottenName} {
		if info, err := os.Lstat(g.path(name)); err == nil && info.Mode()&os.ModeSymlink != 0 {
			return errors.New("the file " + name + " is a link")
		}
	}
	return nil
}
