package models

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tandem/internal/platform"
)

// holders keep a file as an engine does while it loads, and once it is loaded.
var holders = map[string]func(*testing.T, string) (release func() error){
	"open": func(t *testing.T, path string) func() error {
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		return f.Close
	},
	"mapped": func(t *testing.T, path string) func() error {
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		mapping, err := platform.Map(f, 4, false)
		if err != nil {
			t.Fatal(err)
		}
		return func() error { return platform.Unmap(mapping) }
	},
}

func createFrom(t *testing.T, s *Store, name string, files map[string][]byte) Model {
	t.Helper()
	digests := map[string]string{}
	for file, data := range files {
		digests[file] = put(t, s, data)
	}
	m, err := s.Create(name, "", digests)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestDeletedModelInUseGoesLater(t *testing.T) {
	for how, hold := range holders {
		for kind, files := range map[string]map[string][]byte{"whole": {"m.gguf": tiny()}, "split": splitFiles("m")} {
			t.Run(how+"/"+kind, func(t *testing.T) {
				s, _ := newStore(t, nil)
				release := hold(t, createFrom(t, s, "m", files).Path)
				if err := deleteForGood(s, "m"); err != nil || names(t, s) != "" {
					t.Errorf("deleting: %v; listed: %q", err, names(t, s))
				}
				s.sweep()
				if err := release(); err != nil {
					t.Fatal(err)
				}
				s.sweep()
				for _, dir := range []string{"blobs", "shards", "partial"} {
					if left := dirNames(filepath.Join(s.cfg.Dir, dir), 10); len(left) > 0 {
						t.Errorf("%s still has %v", dir, left)
					}
				}
			})
		}
	}
}

func TestSweepSparesABlobThatIsNamedAgain(t *testing.T) {
	s, _ := newStore(t, nil)
	files := map[string][]byte{"m.gguf": tiny()}
	release := holders["open"](t, createFrom(t, s, "m", files).Path)
	if err := deleteForGood(s, "m"); err != nil {
		t.Error(err)
	}
	m := createFrom(t, s, "again", files)
	if err := release(); err != nil {
		t.Fatal(err)
	}
	s.sweep()
	if got, err := os.ReadFile(m.Path); !bytes.Equal(got, tiny()) {
		t.Errorf("its file has %d bytes: %v", len(got), err)
	}
}

func TestImportReplacesALoadedBlob(t *testing.T) {
	s, _ := newStore(t, nil)
	path := filepath.Join(t.TempDir(), "m.gguf")
	write(t, path, tiny())
	damaged := s.blobPath(sum(tiny()))
	write(t, damaged, []byte("damaged"))
	defer holders["mapped"](t, damaged)()
	for range 2 {
		m, err := s.Import(t.Context(), path, nil)
		if err != nil || m.Digest != sum(tiny()) {
			t.Fatalf("%v, %v", m.Path, err)
		}
		defer holders["mapped"](t, m.Path)()
	}
}

// Without the privilege to make links, Hugging Face's client puts the files into the snapshot.
func TestHubCacheWithoutLinks(t *testing.T) {
	hub := t.TempDir()
	snapshot := filepath.Join(hub, "models--org--repo", "snapshots", strings.Repeat("a", 40))
	write(t, filepath.Join(snapshot, "m-Q8_0.gguf"), tiny())
	write(t, filepath.Join(snapshot, "drafts", "eagle3-m-F16.gguf"), other())
	for name, data := range splitFiles("m-Q4_0") {
		write(t, filepath.Join(snapshot, "Q4_0", name), data)
	}
	s, _ := newStore(t, func(c *Config) { c.HubDirs = []string{hub} })
	if got := strings.Fields(names(t, s)); !slices.Equal(got, []string{"hf.co/org/repo:Q4_0", "hf.co/org/repo:Q8_0"}) {
		t.Errorf("listed: %v", got)
	}
	if links := dirNames(filepath.Join(s.cfg.Dir, "shards"), 10); len(links) > 0 {
		t.Errorf("links were made: %v", links)
	}
}
