package models

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// scanOllama adds the models of an Ollama store, read in place. Its layout is
// manifests-v2/HOST/NAMESPACE/MODEL/TAG, the same under manifests/ for names that are
// not there, and blobs/sha256-HEX.
func (s *Store) scanOllama(dir string, add func(*entry)) {
	for _, root := range []string{filepath.Join(dir, "manifests-v2"), filepath.Join(dir, "manifests")} {
		walkNames(root, 4, func(parts []string) {
			host := strings.ReplaceAll(strings.ToLower(parts[0]), "%3a", ":")
			if host == "ollama.com" && filepath.Base(root) == "manifests-v2" {
				host = defaultHost
			}
			n, err := ParseName(host + "/" + parts[1] + "/" + parts[2] + ":" + parts[3])
			if err != nil || n.model == "llamacpp" && hexPattern.MatchString(n.tag) { // Ollama's hidden name of a converted model
				return
			}
			path := filepath.Join(append([]string{root}, parts...)...)
			text, err := readLimited(path, maxOllamaManifest)
			if err != nil {
				return
			}
			e, err := ollamaEntry(dir, n, text)
			if err != nil {
				s.reportManifest(path, fmt.Errorf("model %s of Ollama: %w", n, err))
				return
			}
			add(e)
		})
	}
}

func ollamaEntry(dir string, n Name, manifest []byte) (*entry, error) {
	blob := func(digest string) string { return filepath.Join(dir, "blobs", "sha256-"+digest) }
	read := func(digest string, limit int64) ([]byte, error) { return readLimited(blob(digest), limit) }
	m, err := selectOllamaManifest(manifest, func(digest string, limit int64) ([]byte, error) {
		text, err := read(digest, limit)
		if errors.Is(err, os.ErrNotExist) {
			err = ErrNotFound
		}
		return text, err
	})
	if err != nil {
		return nil, err
	}
	e := &entry{name: n, shown: n.String(), parts: m.parts, source: Ollama, license: m.license(read), fixed: "it belongs to Ollama; use ollama rm"}
	for i, p := range e.parts {
		e.parts[i].Path = blob(p.Digest)
	}
	e.settings, e.err = m.settings(read)
	return e, nil
}

// walkNames calls visit with the names of every path that is depth names deep.
func walkNames(root string, depth int, visit func(parts []string)) {
	var walk func(dir string, parts []string)
	walk = func(dir string, parts []string) {
		for _, name := range dirNames(dir, maxManifests) {
			if strings.HasPrefix(name, ".") {
				continue
			}
			next := append(parts[:len(parts):len(parts)], name)
			if len(next) == depth {
				visit(next)
			} else {
				walk(filepath.Join(dir, name), next)
			}
		}
	}
	walk(root, nil)
}

// licenseLine is the first line of a license text.
func licenseLine(text []byte) string {
	const most = 120
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(strings.ToValidUTF8(line, "")); line != "" {
			return line[:min(len(line), most)]
		}
	}
	return ""
}
