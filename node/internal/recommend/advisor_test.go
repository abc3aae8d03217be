package recommend

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/internal/library"
	"tandem/node/internal/proc"
	"tandem/node/internal/runner"
	"tandem/node/models/gguf/gguftest"
)

type cpuOnly struct{ engine.Driver }

func (cpuOnly) Devices() []engine.Device { return nil }
func (cpuOnly) DefaultThreads() int      { return typicalThreads }

// A file that is smaller than the catalog says changes the list, whether its header came from
// the registry or from the store.
func TestHeadersCorrectTheCatalog(t *testing.T) {
	weights := gguftest.Files(gguftest.Qwen3().Embedder())[0]
	var requests atomic.Int32
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1); strings.HasPrefix(r.URL.Path, "/api/") {
			fmt.Fprintf(w, `{"siblings": [{"rfilename": "m-Q8_0.gguf", "size": %d}]}`, len(weights))
		} else {
			w.Write(weights)
		}
	}))
	defer hub.Close()
	t.Setenv("HF_ENDPOINT", hub.URL)
	c, published := defaults(t), named(t, "Qwen3-Embedding")
	c.HostMemory = func() int64 { return 16 << 30 }
	open := func() *Advisor {
		l, err := library.Open(c)
		if err != nil {
			t.Fatal(err)
		}
		env := &proc.Env{Config: c, Driver: cpuOnly{}}
		return &Advisor{env: env, library: l, runner: runner.Idle(env)}
	}
	check := func(a *Advisor, bytes int64, installed bool) {
		t.Helper()
		before := requests.Load()
		r, err := a.Recommend(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if s := best(r.(Report), "embeddings"); s.Model != published.ref || s.DownloadBytes != bytes || s.Installed != installed || requests.Load() != before {
			t.Errorf("%+v after %d requests; want %d bytes, installed %v", s, requests.Load()-before, bytes, installed)
		}
	}
	a := open()
	check(a, published.downloadBytes, false)
	if e, err := a.Fit(t.Context(), "hf.co/Qwen/Qwen3-Embedding-0.6B-GGUF"); err != nil || !e.(Estimate).Fits {
		t.Fatalf("%+v, %v", e, err)
	}
	check(a, int64(len(weights)), false)
	writable, err := library.OpenLibrary(c)
	if err != nil {
		t.Fatal(err)
	}
	if err := writable.Pull(t.Context(), published.ref, func(api.PullProgress) {}); err != nil {
		t.Fatal(err)
	}
	check(open(), int64(len(weights)), true)
}

func TestAnUnmeasuredNodeIsNotPreferredToItsTwin(t *testing.T) {
	cl, err := described(defaults(t), []string{"ram=32GiB", "ram=32GiB"})
	if err != nil {
		t.Fatal(err)
	}
	for i := range cl.machines {
		cl.machines[i].stages = false
	}
	cl.machines[1].decode, cl.machines[1].prefill = 1e9, 1e10 // far below a typical CPU
	e, err := cl.place(named(t, "Qwen3-Embedding"), uses[len(uses)-1])
	if err != nil || !e.Measured || e.Nodes[0] != "n2" {
		t.Errorf("%+v, %v", e, err)
	}
}
