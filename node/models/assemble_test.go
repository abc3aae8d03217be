package models

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/node/models/safetensors"
)

// fixture is a small model in safetensors.
func fixture(t *testing.T, name string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	dir := filepath.Join("safetensors", "testdata", name)
	add := func(parts []string) {
		text, err := os.ReadFile(filepath.Join(append([]string{dir}, parts...)...))
		if err == nil {
			files[strings.Join(parts, "/")] = text
		}
	}
	walkNames(dir, 1, add)
	walkNames(dir, 2, add)
	return files
}

// repository serves the files of a model; cache as a cache of Hugging Face does, without
// sizes, digests and ETags.
func (s *server) repository(name, revision string, cache bool, files map[string][]byte) {
	s.text("/api/models/"+name+"/revision/main", listing(revision, cache, files))
	for base, data := range files {
		s.mux.HandleFunc("/"+name+"/resolve/"+revision+"/"+base, func(w http.ResponseWriter, r *http.Request) {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
		})
	}
}

func TestPullSafetensors(t *testing.T) {
	for _, cache := range []bool{false, true} {
		srv := newServer(t)
		files := fixture(t, "llama") // whose weights are in three files
		srv.repository("org/Some-Model", revision, cache, files)
		s := srv.store(t)
		ctx := context.Background()
		var steps []string
		m, err := s.Pull(ctx, "hf.co/org/Some-Model", func(p Progress) { steps = append(steps, p.Status) })
		if err != nil || m.Name != "hf.co/org/Some-Model:Q8_0" || m.Info.Quantization != "Q8_0" || m.License != "mit" || !m.Named() {
			t.Fatalf("got %+v, %v", m, err)
		}
		if !slices.Contains(steps, "converting") || steps[len(steps)-1] != "success" {
			t.Errorf("progress %v", steps)
		}
		if left := dirNames(filepath.Join(s.cfg.Dir, "partial"), 10); len(left) != 0 {
			t.Errorf("left behind: %v", left)
		}
		half, err := s.Pull(ctx, "hf.co/org/Some-Model:f16", nil)
		if err != nil || half.Name != "hf.co/org/Some-Model:F16" || half.Info.Quantization != "F16" {
			t.Errorf("F16: %+v, %v", half, err)
		}
		if _, err := s.Pull(ctx, "hf.co/org/Some-Model:Q4_K_M", nil); !errors.Is(err, ErrNotFound) {
			t.Errorf("Q4_K_M: %v", err)
		}
		before := srv.requests("model-00001")
		if again, err := s.Pull(ctx, "hf.co/org/Some-Model", nil); err != nil || again.Digest != m.Digest || srv.requests("model-00001") != before {
			t.Errorf("again: %+v, %v, and the weights were asked for %d times", again, err, srv.requests("model-00001")-before)
		}
		// Another node that wants the same file gets it from the source, too.
		other := srv.store(t)
		if same, err := other.PullSame(ctx, "hf.co/org/Some-Model", m.Digest, nil); err != nil || same.Digest != m.Digest {
			t.Errorf("elsewhere: %+v, %v", same, err)
		}
		var digest *DigestError
		if _, err := srv.store(t).PullSame(ctx, "hf.co/org/Some-Model", half.Digest, nil); !errors.As(err, &digest) {
			t.Errorf("another digest: %v", err)
		}
	}
}

// TestPullSafetensorsResumes cuts the connection again and again, and cancels in the midst.
func TestPullSafetensorsResumes(t *testing.T) {
	srv := newServer(t)
	files := fixture(t, "qwen2")
	srv.repository("org/m", revision, true, files)
	weights := files["model.safetensors"]
	asked := make(chan struct{}, 1)
	srv.mux.HandleFunc("/org/m/resolve/"+revision+"/model.safetensors", func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") == "" {
			w.Write(weights[:40_000])
			w.(http.Flusher).Flush()
			asked <- struct{}{}
			<-r.Context().Done()
			return
		}
		w.Header()["ETag"] = nil
		cutAfter(weights, 30_000)(w, r)
	})
	s := srv.store(t)
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-asked
		waitFor(t, func() bool {
			names, _ := filepath.Glob(filepath.Join(s.cfg.Dir, "partial", "url-*"))
			return slices.ContainsFunc(names, func(p string) bool { info, err := os.Stat(p); return err == nil && info.Size() == 40_000 })
		})
		cancel()
	}()
	if _, err := s.Pull(ctx, "hf.co/org/m", nil); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	m, err := s.Pull(context.Background(), "hf.co/org/m", nil)
	if err != nil || m.Info.Architecture != "qwen2" {
		t.Fatalf("got %+v, %v", m, err)
	}
	if srv.requests("model.safetensors bytes=40000-") != 1 {
		t.Errorf("asked for %v", srv.asked)
	}
	if left := dirNames(filepath.Join(s.cfg.Dir, "partial"), 10); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestPullSafetensorsRefuses(t *testing.T) {
	srv := newServer(t)
	files := fixture(t, "mistral")
	files["config.json"] = bytes.Replace(files["config.json"], []byte("MistralForCausalLM"), []byte("OtherForCausalLM"), 1)
	srv.repository("org/other", revision, true, files)
	s := srv.store(t)
	var refused *safetensors.Error
	if _, err := s.Pull(context.Background(), "hf.co/org/other", nil); !errors.As(err, &refused) || !strings.Contains(err.Error(), "OtherForCausalLM") {
		t.Errorf("an architecture that is not known: %v", err)
	}
	if srv.requests("model.safetensors") != 0 {
		t.Error("weights were downloaded that cannot be converted")
	}
	if left := dirNames(filepath.Join(s.cfg.Dir, "partial"), 10); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
	files = fixture(t, "mistral")
	files["config.json"] = make([]byte, safetensors.MaxFileBytes+1)
	srv.repository("org/endless", revision, true, files)
	if _, err := s.Pull(context.Background(), "hf.co/org/endless", nil); err == nil || !strings.Contains(err.Error(), "more than") {
		t.Errorf("a configuration that does not end: %v", err)
	}
	srv.repository("org/m", revision, true, fixture(t, "mistral"))
	s.free = func(string) (int64, error) { return reserveBytes + 150_000, nil }
	var full *SpaceError
	if _, err := s.Pull(context.Background(), "hf.co/org/m", nil); !errors.As(err, &full) || srv.requests("org/m/resolve/"+revision+"/model.safetensors") != 0 {
		t.Errorf("without room for both: %v", err)
	}
}

func TestImportFolder(t *testing.T) {
	bothWays(t, func(t *testing.T, importInto importer) {
		s, _ := newStore(t, nil)
		dir := filepath.Join(t.TempDir(), "My Model")
		for name, text := range fixture(t, "qwen3") {
			write(t, filepath.Join(dir, name), text)
		}
		m, err := importInto(s, context.Background(), dir, nil)
		if err != nil || m.Name != "My-Model" || m.Info.Architecture != "qwen3" {
			t.Errorf("got %+v, %v", m, err)
		}
		encoder := filepath.Join(t.TempDir(), "encoder")
		for name, text := range fixture(t, "bert") {
			write(t, filepath.Join(encoder, name), text)
		}
		if m, err := importInto(s, context.Background(), encoder, nil); err != nil || !m.Info.IsEmbedding || m.Info.Pooling != "mean" {
			t.Errorf("with a folder in it: %+v, %v", m, err)
		}
		if _, err := importInto(s, context.Background(), t.TempDir(), nil); !errors.Is(err, ErrBadName) {
			t.Errorf("an empty folder: %v", err)
		}
	})
}

func TestShortNames(t *testing.T) {
	srv := newServer(t)
	srv.repository("org/Some-Model", revision, false, fixture(t, "mistral"))
	srv.repository("other/some-model", revision, false, fixture(t, "qwen2"))
	srv.model("some-model", tiny())
	s := srv.store(t)
	ctx := context.Background()
	for _, ref := range []string{"hf.co/org/Some-Model:F16", "hf.co/org/Some-Model"} {
		if _, err := s.Pull(ctx, ref, nil); err != nil {
			t.Fatal(err)
		}
	}
	resolves := func(name, want string) {
		t.Helper()
		if m, err := s.Resolve(name); err != nil || m.Name != want {
			t.Errorf("%s means %q, %v; want %s", name, m.Name, err, want)
		}
	}
	for name, want := range map[string]string{"Some-Model": ":Q8_0", "some-model": ":Q8_0", "SOME-MODEL:latest": ":Q8_0", "some-model:f16": ":F16", "Org/some-model": ":Q8_0"} {
		resolves(name, "hf.co/org/Some-Model"+want)
	}
	for _, name := range []string{"model", "some-model:BF16", "other/some-model", "Some"} {
		if _, err := s.Resolve(name); !errors.Is(err, ErrNotFound) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := s.Pulled("some-model"); !errors.Is(err, ErrNotFound) {
		t.Errorf("for a pull it is a name of a registry: %v", err)
	}
	if err := s.Delete("some-model"); !errors.Is(err, ErrNotFound) || !strings.Contains(err.Error(), "hf.co/org/Some-Model") {
		t.Errorf("deleting: %v", err)
	}
	if _, err := s.Pull(ctx, "hf.co/other/some-model", nil); err != nil {
		t.Fatal(err)
	}
	var several *AmbiguousError
	if _, err := s.Resolve("some-model"); !errors.As(err, &several) || !slices.Equal(several.Candidates, []string{"hf.co/org/Some-Model", "hf.co/other/some-model"}) {
		t.Errorf("two models of the name: %v", err)
	}
	resolves("other/some-model", "hf.co/other/some-model:Q8_0")
	if _, err := s.Pull(ctx, "some-model", nil); err != nil {
		t.Fatal(err)
	}
	resolves("some-model", "some-model:latest")
	if full, err := Meant("x/y/z/a", []string{"hf.co/a/b"}); full != "" || err == nil {
		t.Errorf("got %q, %v", full, err)
	}
}
