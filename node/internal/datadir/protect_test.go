//go:build unix

package datadir

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestDataDirBecomesPrivate(t *testing.T) {
	for extra, root := range map[string]fs.FileMode{"models/state.json": 0o700, "photos/a.jpg": 0o755, "models/sd/a.ckpt": 0o755, "models/" + ollamaManifest: 0o755} {
		dir := t.TempDir()
		want := map[string]fs.FileMode{"secret": 0o600, "kv/disk/gen-00000001/data": 0o600, "raft/log.db": 0o600, "history/thesis.txt": 0o644, "models/blobs/b": 0o644, "models/.tandem-models": 0o644, extra: 0o644}
		for name := range want {
			path := filepath.Join(dir, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644), os.Chmod(path, 0o644)); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(os.Chmod(dir, 0o755), os.Symlink(filepath.Join(dir, extra), filepath.Join(dir, "kv", "link"))); err != nil {
			t.Fatal(err)
		}
		Protect(dir, slog.New(slog.DiscardHandler))
		want["."], want["kv"], want["kv/disk"], want["raft"] = root, 0o700, 0o700, 0o700
		for name, mode := range want {
			if info, err := os.Stat(filepath.Join(dir, name)); err != nil {
				t.Error(err)
			} else if info.Mode().Perm() != mode {
				t.Errorf("beside %s: %s has mode %o, want %o", extra, name, info.Mode().Perm(), mode)
			}
		}
	}
}
