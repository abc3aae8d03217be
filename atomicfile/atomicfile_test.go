package atomicfile

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"tandem/internal/platform"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantFile(t *testing.T, path, content string, perm fs.FileMode) {
	t.Helper()
	got, err := os.ReadFile(path)
	must(t, err)
	info, err := os.Stat(path)
	must(t, err)
	wrongMode := info.Mode().Perm() != perm
	if runtime.GOOS == "windows" { // where every new file stays private
		wrongMode = !platform.IsPrivate(path, info)
	}
	if string(got) != content || wrongMode {
		t.Errorf("got %q with mode %o, want %q with mode %o", got, info.Mode().Perm(), content, perm)
	}
}

func wantNames(t *testing.T, dir string, want ...string) {
	t.Helper()
	got, err := fs.Glob(os.DirFS(dir), "*")
	must(t, err)
	if !slices.Equal(got, want) {
		t.Errorf("the directory holds %q, want %q", got, want)
	}
}

func TestWriteReplacesContentAndMode(t *testing.T) {
	for _, name := range []string{"state", "a[b", strings.Repeat("n", 255)} {
		dir := t.TempDir()
		path := filepath.Join(dir, name)
		must(t, Write(path, []byte("public"), 0o644))
		wantFile(t, path, "public", 0o644)
		must(t, Write(path, []byte("mine"), 0o600))
		wantFile(t, path, "mine", 0o600)
		wantNames(t, dir, name)
	}
}

func TestFailedWriteLeavesNoTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	if WriteVia(dir, filepath.Join(dir, "missing", "state"), []byte("x"), 0o600) == nil {
		t.Error("wrote into a missing directory")
	}
	wantNames(t, dir)
}

func TestStreamIsInvisibleUntilCommit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "export")
	must(t, Write(path, []byte("old"), 0o644))
	f, err := Create(path)
	must(t, err)
	_, err = f.WriteString("new")
	must(t, err)
	wantFile(t, path, "old", 0o644)
	must(t, Commit(f, path))
	Discard(f)
	wantFile(t, path, "new", 0o600)
}

func TestConcurrentWritersNeverMix(t *testing.T) {
	const size = 1 << 16
	path := filepath.Join(t.TempDir(), "state")
	var wg sync.WaitGroup
	for i := range byte(8) {
		wg.Go(func() {
			if err := Write(path, bytes.Repeat([]byte{i}, size), 0o600); err != nil {
				t.Error(err)
			}
			if got, err := platform.ReadFile(path); err != nil || len(got) != size || bytes.Count(got, got[:1]) != size {
				t.Errorf("read %d mixed or partial bytes, error %v", len(got), err)
			}
		})
	}
	wg.Wait()
}

func TestRemoveTempsSparesOtherFiles(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"state", "state.new", "state.new2", "state.newer", "other.new1234567", "state.new1234567"} {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	must(t, os.Mkdir(filepath.Join(dir, "state.new7654321"), 0o700))
	RemoveTemps(filepath.Join(dir, "state"))
	wantNames(t, dir, "other.new1234567", "state", "state.new", "state.new2", "state.new7654321", "state.newer")
}

func TestRemoveTempsKnowsTheNamesOfCreate(t *testing.T) {
	dir := t.TempDir()
	for range 20 {
		f, err := Create(filepath.Join(dir, "state"))
		must(t, err)
		must(t, f.Close())
	}
	RemoveTemps(filepath.Join(dir, "state"))
	if left, err := os.ReadDir(dir); err != nil || len(left) > 1 { // one name in 43,000 is too short
		t.Errorf("%v are left: %v", left, err)
	}
}
