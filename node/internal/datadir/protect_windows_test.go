package datadir

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"tandem/internal/platform"
)

func private(t *testing.T, path string) bool {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return platform.IsPrivate(path, info)
}

func TestDataDirIsPrivateFromItsCreation(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "Zoë Å", "tandem")
	lock, err := Lock(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer platform.Unlock(lock)
	if !private(t, dir) || !private(t, lock.Name()) {
		t.Error("other users have access")
	}
}

func TestEntriesOfASharedDirectoryArePrivate(t *testing.T) {
	dir := t.TempDir()
	photo, restored, secret, kv := filepath.Join(dir, "a.jpg"), filepath.Join(dir, "api-key"), filepath.Join(dir, SecretFile), filepath.Join(dir, "kv")
	if err := errors.Join(os.WriteFile(photo, nil, 0o644), os.WriteFile(restored, nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	if private(t, restored) {
		t.Skip("the directory for temporary files is private already")
	}
	Protect(dir, slog.New(slog.DiscardHandler))
	if err := errors.Join(WriteFile(secret, nil), platform.MkdirPrivate(kv)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]bool{dir: false, photo: false, restored: true, secret: true, kv: true} {
		if got := private(t, path); got != want {
			t.Errorf("%s: private is %t", path, got)
		}
	}
}
