package install

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"
)

// tarball has files of 64 KiB, and symbolic links written as "name>target".
func tarball(names ...string) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	random := rand.NewChaCha8([32]byte{})
	for _, name := range names {
		if name, target, link := strings.Cut(name, ">"); link {
			w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target})
			continue
		}
		content := make([]byte, 64<<10)
		random.Read(content)
		w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(content))})
		w.Write(content)
	}
	w.Close()
	return b.Bytes()
}

func gzipped(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	w.Write(data)
	w.Close()
	return b.Bytes()
}

// mirror serves the CUDA assets with upstream's names and layout, until budget bytes are sent.
type mirror struct {
	assets []Asset
	budget atomic.Int64
	total  int64
}

type cutWriter struct {
	http.ResponseWriter
	budget *atomic.Int64
}

func (w cutWriter) Write(p []byte) (int, error) {
	p = p[:min(int64(len(p)), w.budget.Load())]
	w.budget.Add(-int64(len(p)))
	return w.ResponseWriter.Write(p)
}

func newMirror(t *testing.T) *mirror {
	files := map[string][]byte{
		"llama-b11669-bin-ubuntu-cuda-12.8-x64.tar.gz":        gzipped(tarball("llama-b11669/libllama.so.0>libllama.so.0.7.0", "llama-b11669/libllama.so.0.7.0", "llama-b11669/libggml-cuda.so")),
		"cudart-llama-b11669-bin-ubuntu-cuda-12.8-x64.tar.gz": gzipped(tarball("cudart-llama-b11669-bin-ubuntu-cuda-12.8-x64/libcublas.so.12")),
	}
	m := &mirror{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(cutWriter{w, &m.budget}, r, "", time.Time{}, bytes.NewReader(files[path.Base(r.URL.Path)]))
	}))
	t.Cleanup(server.Close)
	m.assets, _ = Assets(server.URL, "linux/amd64", "cuda")
	for i, a := range m.assets {
		data := files[path.Base(a.Source)]
		m.assets[i].SHA256, m.total = fmt.Sprintf("%x", sha256.Sum256(data)), m.total+int64(len(data))
	}
	m.budget.Store(1 << 30)
	return m
}

func hasLibraries(dir string) error {
	_, llama := os.Stat(filepath.Join(dir, "libllama.so.0"))
	_, cublas := os.Stat(filepath.Join(dir, "libcublas.so.12"))
	return errors.Join(llama, cublas)
}

func TestFailedInstallKeepsPreviousEngine(t *testing.T) {
	m, s := newMirror(t), Store{DataDir: t.TempDir()}
	first, err := s.Install(t.Context(), "cuda", m.assets, hasLibraries)
	if err != nil {
		t.Fatal(err)
	}
	fails := func(want string, assets []Asset, check func(string) error) {
		t.Helper()
		if _, err := s.Install(t.Context(), "cuda", assets, check); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v; want %q", err, want)
		}
		engines, _ := s.List()
		if dir := Current(s.DataDir); filepath.Base(dir) != first || hasLibraries(dir) != nil || len(engines) != 1 {
			t.Fatalf("after %q: current %s, installed %v", want, dir, engines)
		}
	}
	fails("digest", []Asset{{m.assets[0].Source, m.assets[1].SHA256}}, hasLibraries)
	fails("--sha256", []Asset{{Source: m.assets[0].Source}}, hasLibraries)
	fails("no libllama", m.assets[1:], hasLibraries)
	fails("expected a complete .tar.gz", []Asset{{Source: "install_test.go"}}, hasLibraries)
	fails("another ABI", m.assets, func(string) error { return errors.New("another ABI") })

	s.sweep(downloadPrefix)
	m.budget.Store(50_000)
	fails("again to resume", m.assets, hasLibraries)
	m.budget.Store(m.total - 50_000) // enough only if the download resumes
	second, err := s.Install(t.Context(), "cuda", m.assets, hasLibraries)
	if err != nil || filepath.Base(Current(s.DataDir)) != second {
		t.Fatalf("resumed installation: %v, current %s", err, Current(s.DataDir))
	}
	if err := s.Remove(second); err != nil || filepath.Base(Current(s.DataDir)) != first {
		t.Errorf("remove: %v, current %s; want %s", err, Current(s.DataDir), first)
	}
	if err := s.Remove(".."); err == nil {
		t.Error("removed something that is no engine")
	}
}

func TestDetect(t *testing.T) {
	for _, c := range []struct{ platform, files, want string }{
		{"linux/amd64", "", "cpu"},
		{"linux/amd64", "dev/nvidia1", "cuda vulkan cpu"},
		{"linux/amd64", "usr/lib/wsl/lib/libcuda.so.1", "cuda vulkan cpu"},
		{"linux/amd64", "dev/kfd dev/dri/renderD128", "vulkan cpu"},
		{"linux/amd64", "dev/kfd dev/dri/renderD128 opt/rocm/lib/libamdhip64.so.7", "rocm vulkan cpu"},
		{"linux/arm64", "dev/kfd dev/dri/renderD128 opt/rocm/lib/libamdhip64.so.7", "vulkan cpu"},
		{"darwin/arm64", "", "metal cpu"},
		{"darwin/amd64", "", "cpu"},
	} {
		root := fstest.MapFS{}
		for file := range strings.FieldsSeq(c.files) {
			root[file] = &fstest.MapFile{}
		}
		got := Detect(root, c.platform)
		if !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("%s with %q: %v; want %s", c.platform, c.files, got, c.want)
		}
		for _, backend := range got {
			assets, err := Assets("", c.platform, backend)
			if err != nil {
				t.Fatal(err)
			}
			if _, digest := Identify(assets[0].Source); len(digest) != 64 || digest != assets[0].SHA256 {
				t.Errorf("%s has the digest %q", assets[0].Source, digest)
			}
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(tarball("../outside", "a/up>..", "a/parent>../outside", "a/parent", "root>/"))
	f.Add(gzipped(tarball("a>b", "b>a")))
	f.Fuzz(func(t *testing.T, archive []byte) {
		parent := t.TempDir()
		dir := filepath.Join(parent, "engine")
		os.Mkdir(dir, 0o700)
		root, err := os.OpenRoot(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer root.Close()
		unpack(t.Context(), bytes.NewReader(archive), root)
		if beside, _ := os.ReadDir(parent); len(beside) != 1 {
			t.Errorf("wrote outside the directory: %v", beside)
		}
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if target, err := os.Readlink(filepath.Join(dir, e.Name())); err == nil && !filepath.IsLocal(target) {
				t.Errorf("%s links to %s", e.Name(), target)
			}
		}
	})
}
