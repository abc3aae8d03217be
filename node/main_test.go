package node_test

import (
	"errors"
	"log"
	"net/http/httptest"
	"os"
	"testing"

	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

func skipShort(t *testing.T, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip(reason)
	}
}

// withoutSelfBench is for tests that count or break the steps of an engine, and for real engines,
// whose benchmark takes seconds of CPU time.
func withoutSelfBench(c *node.Config) { c.SelfBench = "off" }

// TestMain sets the environment that parallel tests share: a load lock of their own, and a hub
// whose hubModel is a Qwen3. A test that changes the hub or counts downloads attaches its own.
func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "node")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	h := httptest.NewServer(newHub(gguftest.Qwen3().Bytes()))
	defer h.Close()
	if err := errors.Join(os.Setenv("TMPDIR", dir), os.Setenv("HF_ENDPOINT", h.URL)); err != nil {
		log.Fatal(err)
	}
	m.Run()
}
