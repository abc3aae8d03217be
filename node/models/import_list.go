package models

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tandem/node/models/safetensors"
)

// ImportList is what an import takes from this machine. Store.Import reads the files itself;
// a command uploads them to a node that cannot read them, and sends it their Recipe.
type ImportList struct {
	Name   string
	Origin string // distinguishes paths that have the same base name
	// Files has the paths of a GGUF or its shards, or of safetensors and their configuration,
	// by their names in the model's directory.
	Files map[string]string
	// Companions has the paths of the vision projector and the MTP head that fit the model.
	Companions map[string]string
}

// ListImport finds and checks the files of the model at path: a GGUF file, any shard of
// a split one, or a safetensors directory. It reports companions that it leaves out.
func ListImport(path string, progress func(Progress)) (ImportList, error) {
	info, err := os.Stat(path)
	if err != nil {
		return ImportList{}, scrub(err)
	}
	abs, err := filepath.Abs(path) // a directory may be given as "."
	if err != nil {
		return ImportList{}, err
	}
	l := ImportList{Name: FileName(abs), Origin: fileOrigin(abs), Files: map[string]string{}, Companions: map[string]string{}}
	switch {
	case info.IsDir():
		err = l.addSafetensors(abs)
	case info.Mode().IsRegular():
		err = l.addGGUF(abs, progress)
	default:
		err = notImportable(abs)
	}
	return l, err
}

func notImportable(path string) error {
	return &RefError{Field: "file", Value: filepath.Base(path), Allowed: "a GGUF file, or a directory with config.json and safetensors"}
}

func (l ImportList) addGGUF(path string, progress func(Progress)) error {
	check := func(parts []Part) error {
		_, err := openParts(parts)
		return scrub(err)
	}
	parts := usableParts(localParts(path), check, skipping(progress))
	for _, p := range parts {
		if p.Adapter {
			l.Companions[filepath.Base(p.Path)] = p.Path
		} else {
			l.Files[filepath.Base(p.Path)] = p.Path
		}
	}
	return check(parts)
}

func (l ImportList) addSafetensors(dir string) error {
	names := dirNames(dir, maxManifests)
	walkNames(dir, 2, func(parts []string) { names = append(names, parts[0]+"/"+parts[1]) })
	for _, name := range names {
		l.Files[name] = filepath.Join(dir, name)
	}
	if !isSafetensors(l.Files) {
		return notImportable(dir)
	}
	_, needed, err := openSafetensors(l.Files)
	defer closeSafetensors(needed)
	maps.DeleteFunc(l.Files, func(name, _ string) bool { return needed[name].ReaderAt == nil })
	return err
}

// isSafetensors reports whether the names of files are those of a model that needs conversion.
func isSafetensors(files map[string]string) bool {
	return safetensors.Small(slices.Collect(maps.Keys(files))) != nil
}

// Recipe passes each file to store, which makes it a blob and returns its digest
// ("sha256:HEX"), and returns what Build needs to finish the import.
func (l ImportList) Recipe(store func(path string) (digest string, err error)) (Recipe, error) {
	storeAll := func(paths map[string]string) (map[string]string, error) {
		digests := map[string]string{}
		for _, name := range slices.Sorted(maps.Keys(paths)) {
			digest, err := store(paths[name])
			if err != nil {
				return nil, err
			}
			digests[name] = digest
		}
		return digests, nil
	}
	files, err := storeAll(l.Files)
	if err != nil {
		return Recipe{}, err
	}
	companions, err := storeAll(l.Companions)
	if err != nil {
		return Recipe{}, err
	}
	return Recipe{Files: files, Adapters: companions, Imported: true, Origin: l.Origin}, nil
}

// FileName is the name that Import gives to a file or directory.
func FileName(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	return fileName(filepath.Base(path)).model
}

// The origin of an import is fromFile, the base name, fromPath and a hash of the path.
// fromUpload is the origin of files that a client has sent without one.
const (
	fromFile   = "file "
	fromPath   = ", path "
	fromUpload = "upload"
)

var fileOriginPattern = regexp.MustCompile(`(?s)^` + fromFile + `.{1,255}` + fromPath + `[0-9a-f]{8}$`)

// fileOrigin tells files of one base name apart without showing where they are.
func fileOrigin(abs string) string {
	sum := sha256.Sum256([]byte(abs))
	return fromFile + strings.ToValidUTF8(filepath.Base(abs), "\uFFFD") + fromPath + hex.EncodeToString(sum[:4])
}

// sameOrigin says whether m may take the place of previous. An import whose path was not
// recorded is the same file if its weights are; until they are known, it may be.
func (m *manifest) sameOrigin(previous *manifest) bool {
	if m.Origin == previous.Origin && m.Origin != fromUpload {
		return true
	}
	isImport := m.Origin == fromUpload || strings.HasPrefix(m.Origin, fromFile)
	wasUploaded := previous.Origin == fromUpload && previous.Shown != "" // /api/create sets Shown only for imports
	origin, _, hasPath := strings.CutLast(m.Origin, fromPath)
	hasBaseNameOnly := hasPath && origin == previous.Origin
	if !isImport || !wasUploaded && !hasBaseNameOnly {
		return false
	}
	weights := identity(shardsOf(m.files()))
	return weights == "" || weights == identity(shardsOf(previous.files()))
}
