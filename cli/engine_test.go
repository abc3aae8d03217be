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

// engineMirror serves one archive under every name.
func engineMirror(t *testing.T) (url string, digests []string) {
	if _, err := install.Assets("", platform, "vulkan"); err != nil {
		t.Skip(err)
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	w.WriteHeader(&tar.Header{Name: "llama/libllama.so"})
	w.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(archive.Bytes()) }))
	t.Cleanup(server.Close)
	return server.URL, []string{fmt.Sprintf("%x", sha256.Sum256(archive.Bytes()))}
}

func TestEngineInstallFallsBackWithoutGPU(t *testing.T) {
	mirror, digests := engineMirror(t)
	for _, c := range []struct{ flag, device, backend, note string }{
		{"auto", "gpu", "vulkan", ""},
		{"auto", "cpu", "cpu", "trying cpu"},
		{"vulkan", "cpu", "vulkan", "warning"},
	} {
		var notes strings.Builder
		in := engineInstaller{backend: c.flag, mirror: mirror, notes: &notes, store: install.Store{DataDir: t.TempDir()},
			digests: digests,
			probe:   func(context.Context, string) ([]engine.Device, error) { return []engine.Device{{Kind: c.device}}, nil }}
		name, err := in.run(t.Context(), nil, []string{"vulkan", "cpu"})
		if err != nil || !strings.Contains(name, "-"+c.backend+"-") || !strings.Contains(notes.String(), c.note) {
			t.Errorf("--backend %s with a %s: installed %q, %v, %q", c.flag, c.device, name, err, &notes)
		}
	}
}

func TestCPUFallbackIsRetriedAndReplacesNoGPUEngine(t *testing.T) {
	mirror, digests := engineMirror(t)
	store := install.Store{DataDir: t.TempDir()}
	if install.Current(store.DataDir) != "" {
		t.Skip("an engine is installed in " + install.SystemDir)
	}
	const gpu, none = "vulkan cpu", "cpu"
	for _, c := range []struct {
		step, backend    string
		ifGPU            bool
		detected, device string
		outcome, current string
	}{
		{"first run without a driver", "auto", true, gpu, "cpu", "installed", "cpu"},
		{"second run without it", "auto", true, gpu, "cpu", "failed", "cpu"},
		{"run with the driver", "auto", true, gpu, "gpu", "installed", "vulkan"},
		{"next run", "auto", true, gpu, "gpu", "skipped", "vulkan"},
		{"install with a broken driver", "auto", false, gpu, "cpu", "failed", "vulkan"},
		{"install without a device file", "auto", false, none, "cpu", "failed", "vulkan"},
		{"the user chooses the CPU", "cpu", false, gpu, "cpu", "installed", "cpu"},
		{"run after that", "auto", true, gpu, "gpu", "skipped", "cpu"},
	} {
		in := engineInstaller{backend: c.backend, ifGPU: c.ifGPU, mirror: mirror, digests: digests, notes: &strings.Builder{}, store: store,
			probe: func(context.Context, string) ([]engine.Device, error) { return []engine.Device{{Kind: c.device}}, nil }}
		before, outcome := install.Current(store.DataDir), "skipped"
		if detected := strings.Fields(c.detected); !in.skips(detected) {
			outcome = "installed"
			if _, err := in.run(t.Context(), nil, detected); err != nil {
				outcome = "failed"
			}
		}
		if now := install.Current(store.DataDir); outcome != c.outcome || install.Backend(now) != c.current || (now != before) != (outcome == "installed") {
			t.Fatalf("%s: %s, and the engine is %s", c.step, outcome, now)
		}
	}
}

func TestEngineInstallRefusesAnArchiveOfAnotherBackend(t *testing.T) {
	cpu, err := install.Assets("", "linux/amd64", "cpu")
	if err != nil {
		t.Fatal(err)
	}
	in := engineInstaller{backend: "vulkan", store: install.Store{DataDir: t.TempDir()}}
	if _, err := in.run(t.Context(), []string{cpu[0].Source}, nil); err == nil || !strings.Contains(err.Error(), "is a cpu build") {
		t.Errorf("got %v", err)
	}
}
