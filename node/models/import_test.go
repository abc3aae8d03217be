package models

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestImportOfTheSameBaseName(t *testing.T) {
	ctx := context.Background()
	s, _ := newStore(t, nil)
	dir := t.TempDir()
	first, second := filepath.Join(dir, "llama", "model.gguf"), filepath.Join(dir, "qwen", "model.gguf")
	write(t, first, tiny())
	write(t, second, other())
	if _, err := s.Import(ctx, first, nil); err != nil {
		t.Fatal(err)
	}
	_, err := s.Import(ctx, second, nil)
	if err == nil || !strings.Contains(err.Error(), "here already") {
		t.Errorf("another file of that name: %v", err)
	}
	noPath(t, err)
	whole(t, s, "model", tiny())

	if err := os.Remove(first); err != nil { // what was imported may be a link to it
		t.Fatal(err)
	}
	write(t, first, other())
	if m, err := s.Import(ctx, first, nil); err != nil || m.Digest != sum(other()) {
		t.Errorf("the same path with new content: %+v, %v", m, err)
	}
}

// TestImportWithoutNotedPath finds a model whose manifest has the base name alone.
func TestImportWithoutNotedPath(t *testing.T) {
	ctx := context.Background()
	s, _ := newStore(t, nil)
	put(t, s, tiny())
	if err := s.publish(&manifest{Name: "model", parsed: fileName("model"), Digest: sum(tiny()), Origin: "file model.gguf"}); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write(t, filepath.Join(dir, "other", "model.gguf"), other())
	write(t, filepath.Join(dir, "model.gguf"), tiny())
	if _, err := s.Import(ctx, filepath.Join(dir, "other", "model.gguf"), nil); err == nil || !strings.Contains(err.Error(), "here already") {
		t.Errorf("another file: %v", err)
	}
	if m, err := s.Import(ctx, filepath.Join(dir, "model.gguf"), nil); err != nil || m.Digest != sum(tiny()) {
		t.Errorf("the same file: %+v, %v", m, err)
	}
}

// TestImportOfOldFile has another process open the store while the file is read.
func TestImportOfOldFile(t *testing.T) {
	s, _ := newStore(t, nil)
	path := filepath.Join(t.TempDir(), "old.gguf")
	write(t, path, tiny())
	old := time.Now().Add(-2 * partialKept)
	if err := os.Chtimes(path, old, old); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Import(context.Background(), path, func(Progress) { s.clean() }); err != nil {
		t.Fatal(err)
	}
	whole(t, s, "old", tiny())
}

func TestImportOfReplacedFile(t *testing.T) {
	s, _ := newStore(t, nil)
	path := filepath.Join(t.TempDir(), "m.gguf")
	write(t, path, tiny())
	replace := func(Progress) {
		if err := os.Rename(path, filepath.Join(t.TempDir(), "old")); err != nil {
			t.Error(err)
		}
		write(t, path, other())
	}
	if _, err := s.Import(context.Background(), path, replace); err == nil || !strings.Contains(err.Error(), "replaced") {
		t.Errorf("got %v", err)
	}
	if left := dirNames(filepath.Join(s.cfg.Dir, "blobs"), 10); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}
