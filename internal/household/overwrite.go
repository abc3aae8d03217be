package household

import (
	"os"
	"path/filepath"
	"time"

	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
)

// Original returns the file from which a blob of the machine's store could have been imported: a hard
// link to it, outside the data directory.
func (m *Machine) Original(digest string) string {
	m.house.t.Helper()
	path := filepath.Join(m.house.newDir(m.Spec.Name), "original.gguf")
	m.house.check(os.Link(filepath.Join(m.DataDir(), "models", "blobs", "sha256-"+digest), path))
	return path
}

// Overwrite saves other content over a file, as cp does. An engine that has loaded the file then
// computes wrong KV for the token enginetest.Fragile, until the file has its former weights again.
func (h *House) Overwrite(path string, content []byte) {
	h.t.Helper()
	h.Notef("%s is overwritten with %d bytes", filepath.Base(path), len(content))
	h.check(os.WriteFile(path, content, 0o600))
	h.check(os.Chtimes(path, time.Time{}, time.Now()))
}

// mapFile returns whether an engine that maps a file now would later read other weights.
func mapFile(path string) (changed func() bool) {
	mapped, err := os.Stat(path)
	loaded := weightsIn(path)
	return func() bool {
		now, gone := os.Stat(path)
		return err == nil && gone == nil && os.SameFile(mapped, now) && weightsIn(path) != loaded
	}
}

// weightsIn is 0 for a file that is no whole model.
func weightsIn(path string) (weights uint64) {
	if f, err := gguf.Open(path); err == nil {
		weights, _ = f.Uint(enginetest.WeightsKey)
	}
	return weights
}
