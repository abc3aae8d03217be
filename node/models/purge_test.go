package models

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestPurgeSavesOnlyWhatHasNoRecord(t *testing.T) {
	srv := newServer(t)
	srv.model("downloaded", tiny())
	s := srv.store(t)
	if _, err := s.Pull(t.Context(), "downloaded", nil); err != nil {
		t.Fatal(err)
	}
	if err := s.Copy("downloaded", "derived"); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Create("trashed", "", map[string]string{"m.gguf": put(t, s, other())}); err != nil {
		t.Fatal(err)
	}
	if err := s.Delete("trashed"); err != nil {
		t.Fatal(err)
	}
	put(t, s, []byte("an upload that got no name"))
	restored := []byte("GGUF from a backup without its manifest")
	write(t, s.blobPath(sum(restored)), restored)
	s.Close()

	done, err := Purge(Config{Dir: s.cfg.Dir}, filepath.Join(t.TempDir(), "saved"))
	if err != nil || !done.Emptied || !slices.Equal(done.Deleted, []string{"derived:latest", "downloaded:latest"}) || len(done.Saved) != 1 {
		t.Fatalf("%+v, %v", done, err)
	}
	if data, err := os.ReadFile(done.Saved[0].Path); !bytes.Equal(data, restored) {
		t.Errorf("saved %q: %v", data, err)
	}
	for _, sub := range []string{"blobs", "manifests", "trash", "partial", "chunks"} {
		if left := dirNames(filepath.Join(s.cfg.Dir, sub), 10); len(left) > 0 {
			t.Errorf("%s has %v", sub, left)
		}
	}
}

func TestPurgeDeletesNothingIfItCannotSave(t *testing.T) {
	s, _ := newStore(t, nil)
	if _, err := s.Create("m", "", map[string]string{"m.gguf": put(t, s, tiny())}); err != nil {
		t.Fatal(err)
	}
	taken := filepath.Join(t.TempDir(), "a file")
	write(t, taken, nil)
	if done, err := Purge(Config{Dir: s.cfg.Dir}, taken); err == nil || done.Emptied {
		t.Errorf("%+v, %v", done, err)
	}
	s.scan()
	whole(t, s, "m", tiny())
}
