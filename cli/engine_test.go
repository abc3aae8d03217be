package cli

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/install"
)

func TestEngineInstallFallsBackWithoutGPU(t *testing.T) {
	if _, err := install.Assets("", platform, "vulkan"); err != nil {
		t.Skip(err)
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	w.WriteHeader(&tar.Header{Name: "llama/libllama.so"})
	w.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(archive.Bytes()) }))
	defer server.Close()
	for _, c := range []struct{ flag, device, backend, note string }{
		{"auto", "gpu", "vulkan", ""},
		{"auto", "cpu", "cpu", "trying cpu"},
		{"vulkan", "cpu", "vulkan", "warning"},
	} {
		var notes strings.Builder
		in := engineInstaller{backend: c.flag, mirror: server.URL, notes: &notes, store: install.Store{DataDir: t.TempDir()},
			digests: []string{fmt.Sprintf("%x", sha256.Sum256(archive.Bytes()))},
			probe:   func(context.Context, string) ([]engine.Device, error) { return []engine.Device{{Kind: c.device}}, nil }}
		name, err := in.run(t.Context(), nil, []string{"vulkan", "cpu"})
		if err != nil || !strings.Contains(name, "-"+c.backend+"-") || !strings.Contains(notes.String(), c.note) {
			t.Errorf("--backend %s with a %s: installed %q, %v, %q", c.flag, c.device, name, err, &notes)
		}
	}
}
