package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/platform"
)

const (
	someID         = "0123456789abcdef0123456789abcdef"
	ollamaManifest = "manifests/registry.ollama.ai/library/m/latest"
)

// withFiles makes a directory whose files all contain a node id.
func withFiles(t *testing.T, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(someID), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestLockTakesOnlyWhatIsOurs(t *testing.T) {
	for files, refusal := range map[string]string{
		"":                                       "",
		"secret releases/tandem.tar.gz":          "",
		"photos/a.jpg models/m.gguf engines/x":   "",
		"models/" + ollamaManifest:               "", // the store is read in place
		"photos/a.jpg history/thesis.txt":        `"history"`,
		"history/thesis.txt":                     `"history"`,
		"history/habits.json":                    "",
		"photos/a.jpg secret":                    `"secret"`,
		"photos/a.jpg kv/disk/x":                 `"kv"`,
		"photos/a.jpg history/x " + MarkFile:     "",
		"photos/a.jpg history/x node-id":         "", // of an earlier release
		"photos/a.jpg history/x raft/log.db":     "", // its clone
		"photos/a.jpg lock secret":               "", // it has only joined
		"blobs/sha256-0 " + ollamaManifest:       "Ollama",
		"node-id raft/log.db " + ollamaManifest:  "", // an earlier release ran there
		"manifests-v2/ollama.com/library/m/tag":  "Ollama",
		"manifests/deployment.yaml photos/a.jpg": "",
	} {
		dir := withFiles(t, strings.Fields(files)...)
		before, _ := os.ReadDir(dir)
		lock, err := Lock(dir)
		if err == nil {
			_ = platform.Unlock(lock)
		}
		after, _ := os.ReadDir(dir)
		switch {
		case refusal == "" && (err != nil || !exists(dir, MarkFile)):
			t.Errorf("%q: %v; marked: %v", files, err, exists(dir, MarkFile))
		case refusal != "" && (err == nil || !strings.Contains(err.Error(), refusal) || len(after) != len(before)):
			t.Errorf("%q: %v; want a refusal with %s, and %d entries instead of %d", files, err, refusal, len(before), len(after))
		}
	}
}

func TestStoreIsRememberedAcrossAMove(t *testing.T) {
	for files, had := range map[string]bool{"models/m.gguf": false, "models/state.json raft/log.db": true} {
		dir := withFiles(t, strings.Fields(files)...)
		if err := adopt(dir); err != nil {
			t.Fatal(err)
		}
		moved := filepath.Join(t.TempDir(), "moved")
		if err := os.Rename(dir, moved); err != nil {
			t.Fatal(err)
		}
		if got := HadStore(moved, filepath.Join(moved, ModelsDir)); got != had {
			t.Errorf("%q: had its store: %v, want %v", files, got, had)
		}
		disk := t.TempDir()
		if HadStore(moved, disk) || NoteStore(moved, disk) != nil || !HadStore(moved, disk) {
			t.Errorf("%q: the store on another disk is not told from a new one", files)
		}
	}
}
