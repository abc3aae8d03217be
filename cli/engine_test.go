package cli

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tandem/internal/platform"
	"tandem/internal/platform/dynlib"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/install"
)

// engineMirror serves one archive under every name.
func engineMirror(t *testing.T) (url string, digests []string) {
	if _, err := install.Assets("", platform.Name, "vulkan"); err != nil {
		t.Skip(err)
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	w.WriteHeader(&tar.Header{Name: "llama/" + dynlib.FileName("llama")})
	w.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(archive.Bytes()) }))
	t.Cleanup(server.Close)
	return server.URL, []string{fmt.Sprintf("%x", sha256.Sum256(archive.Bytes()))}
}

// passing is a self-test that finds one device.
func passing(kind string) func(context.Context, string) ([]node.SelfTestResult, error) {
	return func(context.Context, string) ([]node.SelfTestResult, error) {
		return []node.SelfTestResult{{Device: engine.Device{Kind: kind}}}, nil
	}
}

func TestEngineInstallNeedsABuildThatWorks(t *testing.T) {
	mirror, digests := engineMirror(t)
	cpu, good := node.SelfTestResult{Device: engine.Device{Kind: "cpu"}}, node.SelfTestResult{Device: engine.Device{Kind: "gpu"}}
	bad := node.SelfTestResult{Device: engine.Device{Name: "GPU1", Kind: "gpu"}, Err: errors.New("wrong values")}
	full := node.SelfTestResult{Device: bad.Device, Err: node.ErrInconclusive}
	for _, c := range []struct {
		name, flag, detected string
		machine              install.Machine
		first                []node.SelfTestResult // of the first download; later ones have only a CPU
		backend, message     string
	}{
		{"an old driver", "auto", "cuda vulkan cpu", install.Machine{Driver: "535.1"}, []node.SelfTestResult{cpu, good}, "vulkan", "upgrade the driver"},
		{"no build loads", "auto", "cpu", install.Machine{Glibc: "2.31"}, nil, "", "container image"},
		{"the user's own build", "cpu", "cpu", install.Machine{Glibc: "2.31"}, []node.SelfTestResult{cpu}, "cpu", ""},
		{"a bad GPU", "auto", "vulkan cpu", install.Machine{}, []node.SelfTestResult{cpu, bad}, "cpu", "wrong values"},
		{"a bad GPU by choice", "vulkan", "cpu", install.Machine{}, []node.SelfTestResult{cpu, bad}, "", "wrong values"},
		{"one bad GPU of two", "auto", "vulkan cpu", install.Machine{}, []node.SelfTestResult{cpu, good, bad}, "vulkan", "only the other GPUs: GPU1"},
		{"a full GPU", "auto", "vulkan cpu", install.Machine{}, []node.SelfTestResult{cpu, full}, "", "run the command again"},
		{"a bad CPU build", "cpu", "cpu", install.Machine{}, []node.SelfTestResult{{Device: cpu.Device, Err: bad.Err}}, "", "wrong values"},
	} {
		if c.machine.Glibc != "" && !strings.HasPrefix(platform.Name, "linux/") {
			continue
		}
		var notes strings.Builder
		in := engineInstaller{backend: c.flag, mirror: mirror, digests: digests, machine: c.machine, notes: &notes, store: install.Store{DataDir: t.TempDir()},
			selfTest: func(context.Context, string) (results []node.SelfTestResult, _ error) {
				results, c.first = c.first, []node.SelfTestResult{cpu}
				return results, nil
			}}
		name, err := in.run(t.Context(), nil, strings.Fields(c.detected))
		if err != nil {
			fmt.Fprintln(&notes, err)
		}
		if install.Backend(name) != c.backend || !strings.Contains(notes.String(), c.message) || strings.Count(notes.String(), "\n") > 1 {
			t.Errorf("%s: installed %q with %q", c.name, name, &notes)
		}
	}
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
			digests:  digests,
			selfTest: passing(c.device)}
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
		t.Skip("an engine is installed in " + install.SystemStore().DataDir)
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
			selfTest: passing(c.device)}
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
