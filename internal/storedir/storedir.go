// Package storedir finds out whose a directory of models is. It only reads.
//
// tandem and Ollama both keep weights in blobs/sha256-HEX and names in manifests/, so each takes the
// other's weights for unused files of its own.
package storedir

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tandem/internal/platform"
)

// Mark is the file that makes a directory tandem's model store. Only its presence counts. It is
// hidden, so that `rm -r DIR/*` does not make the store look like a bare mount point.
const Mark = ".tandem-models"

// entries are the names that tandem creates in a store.
var entries = []string{"blobs", "manifests", "partial", "chunks", "heads", "shards", "slices", "trash", "state.json"}

// ollamaDepth is that of manifests/HOST/NAMESPACE/MODEL/TAG.
const ollamaDepth = 4

// IsOllama reports whether dir has a manifest of Ollama's.
func IsOllama(dir string) bool {
	return hasEntryAt(filepath.Join(dir, "manifests"), ollamaDepth) || hasEntryAt(filepath.Join(dir, "manifests-v2"), ollamaDepth)
}

func hasEntryAt(dir string, depth int) bool {
	list, _ := os.ReadDir(dir) // what cannot be listed has no entries
	return slices.ContainsFunc(list, func(e os.DirEntry) bool {
		if strings.HasPrefix(e.Name(), ".") {
			return false
		}
		return depth == 1 || !e.Type().IsRegular() && hasEntryAt(filepath.Join(dir, e.Name()), depth-1)
	})
}

// Ollama returns the Ollama store that a write to dir could change, or "": dir itself, a store that
// dir or one of its entries leads into, or one of known that has the same blobs.
func Ollama(dir string, known []string) string {
	if IsOllama(dir) {
		return dir
	}
	if store := enclosingOllama(dir); store != "" {
		return store
	}
	for _, name := range []string{"blobs", "manifests"} {
		if _, err := os.Readlink(filepath.Join(dir, name)); err != nil {
			continue
		}
		if store := enclosingOllama(filepath.Join(dir, name)); store != "" {
			return store
		}
	}
	for _, store := range known {
		if same(store, dir) || same(filepath.Join(store, "blobs"), filepath.Join(dir, "blobs")) {
			return store
		}
	}
	return ""
}

// enclosingOllama returns the Ollama store whose blobs or manifests are the directory at path, or "".
func enclosingOllama(path string) string {
	resolved, err := platform.RealPath(path)
	if err != nil {
		return ""
	}
	name := filepath.Base(resolved)
	if (name == "blobs" || strings.HasPrefix(name, "manifests")) && IsOllama(filepath.Dir(resolved)) {
		return filepath.Dir(resolved)
	}
	return ""
}

func same(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}

// IsTandem reports whether dir has the mark, or was made by a release that wrote none. Those always
// created partial/, chunks/ and heads/; a backup may have dropped them, but not the manifests.
func IsTandem(dir string) bool {
	has := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	if has(Mark) || has("blobs") && has("manifests") && has("partial") && has("chunks") && has("heads") {
		return true
	}
	manifests, _ := os.ReadDir(filepath.Join(dir, "manifests")) // there may be none
	return slices.ContainsFunc(manifests, func(e os.DirEntry) bool { return manifestName.MatchString(e.Name()) })
}

// manifestName matches the files in tandem's manifests/, which end in a hash of the model's name.
var manifestName = regexp.MustCompile(`^[a-z0-9_.-]+-[0-9a-f]{16}\.json$`)

// Occupied returns a name that tandem uses in a store and under which dir has content, or "".
func Occupied(dir string) string {
	for _, name := range entries {
		if HasContent(filepath.Join(dir, name)) {
			return name
		}
	}
	return ""
}

// HasContent reports whether path is a file, or a directory with more than a new file system has.
func HasContent(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	if !info.IsDir() {
		return true
	}
	list, err := os.ReadDir(path)
	return err != nil || slices.ContainsFunc(list, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}

// IsShared reports whether dir holds anything besides a store of tandem's.
func IsShared(dir string) bool {
	list, _ := os.ReadDir(dir) // it may not exist
	if IsOllama(dir) || !IsTandem(dir) && HasContent(filepath.Join(dir, "blobs")) {
		return true
	}
	return slices.ContainsFunc(list, func(e os.DirEntry) bool {
		return e.Name() != Mark && e.Name() != "lost+found" && !slices.Contains(entries, e.Name())
	})
}
