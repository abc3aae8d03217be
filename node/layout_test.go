package node_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// longModel was trained for 64k tokens and has 32 KiB of KV per token. A GPU of 1,000 MiB holds 12k.
func longModel() gguftest.Model {
	m := gguftest.Llama()
	m.Context, m.Layers, m.Embedding, m.Heads, m.KVHeads, m.HeadDim = 65536, 8, 32, 8, 8, 128
	return m
}

// longModelSpec is a machine with longModel and a GPU of 1,000 MiB.
func longModelSpec(t *testing.T, h *household.House, flags string) household.Spec {
	return household.Spec{
		Flags:  modelFlag(t, h, nodetest.Model, longModel().Writer()) + flags,
		GPU:    1000 << 20,
		Engine: enginetest.Options{TokenTime: 100 * time.Microsecond},
	}
}

// startGrowing starts a node whose context grows and, if entry is 1, one whose context is small.
func startGrowing(t *testing.T, h *household.House, entry int) []*household.Machine {
	specs := []household.Spec{longModelSpec(t, h, ""), longModelSpec(t, h, "--ctx 1024 --stages off")}
	return startMachines(h, specs[:entry+1]...)
}

// automaticLayout gives a node longModel and a GPU of the given free MiB.
func automaticLayout(t *testing.T, c *node.Config, free int64) {
	if err := longModel().WriteFile(c.Models[0]); err != nil {
		t.Fatal(err)
	}
	c.Auto.Context, c.Auto.Parallel = true, true
	c.HostMemory = func() int64 { return 16 << 30 }
	c.Devices = func() []engine.Device {
		return []engine.Device{{Name: "GPU0", Kind: "gpu", FreeBytes: free << 20, TotalBytes: max(free, 1000) << 20}}
	}
}

func countLoads(c *node.Config) *atomic.Int32 {
	loads := new(atomic.Int32)
	load := c.LoadBackend
	c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
		loads.Add(1)
		return load(ctx, o)
	}
	return loads
}

func layoutStatus(n testNode) node.Status { return n.Status(context.Background()).(node.Status) }

func TestNumCtxTradesSlotsForContext(t *testing.T) {
	t.Parallel()
	var loads *atomic.Int32
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		automaticLayout(t, c, 5000)
		loads = countLoads(c)
	})
	if m := layoutStatus(n).Models[0]; m.Context != 32768 || m.Slots != 4 || m.ContextLimit != 65536 {
		t.Fatalf("at the start: %+v", m)
	}
	var clients sync.WaitGroup
	for _, numCtx := range []int{60000, 2048, 65536, 100000, 8192, 60000} {
		clients.Go(func() {
			status, head, body := n.Post("/api/generate", fmt.Sprintf(`{"model":"tiny","prompt":"a","stream":false,"options":{"num_ctx":%d,"num_predict":2}}`, numCtx))
			if warning := head.Get("X-Tandem-Warning"); status != 200 || strings.Contains(warning, "num_ctx") != (numCtx > 65536) {
				t.Errorf("num_ctx %d: %d %s; warning %q", numCtx, status, body, warning)
			}
		})
	}
	clients.Wait()
	if m := layoutStatus(n).Models[0]; m.Context != 65536 || m.Slots != 2 || loads.Load() != 2 {
		t.Errorf("after %d loads: %+v", loads.Load(), m)
	}
	n.AtRest()
}

func TestLongPromptGrowsContext(t *testing.T) {
	for name, entry := range map[string]int{"local": 0, "forwarded": 1} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				nodes := startGrowing(t, h, entry)
				first, _ := ask(t, nodes[entry], essay(2000, ""), 200)
				stored(nodes[0], first.Usage.PromptTokens/64)
				if m := layoutStatus(nodes[0]).Models[0]; m.Context != 12288 || !strings.Contains(m.Layout, "all 9 layers") {
					t.Fatalf("at the start: %+v", m)
				}
				long, _ := ask(t, nodes[entry], essay(12400, ""), 200)
				if m := layoutStatus(nodes[0]).Models[0]; m.Context != 16384 || long.Usage.PromptTokens < 12400 || long.Usage.Details.Cached < 2000-64 {
					t.Errorf("usage %+v with %+v", long.Usage, m)
				}
				ask(t, nodes[entry], essay(66000, ""), 400)
			})
		})
	}
}

// The file names an original context between the two loads, which must not split its cache.
func TestReloadOfRealEngineKeepsPrefix(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		m := gguftest.Llama()
		m.Context = 65536
		w := m.Writer()
		w.Set("llama.rope.scaling.original_context_length", uint32(32768))
		var file bytes.Buffer
		_, err := w.WriteTo(&file)
		if err = errors.Join(err, os.WriteFile(c.Models[0], file.Bytes(), 0o600)); err != nil {
			t.Fatal(err)
		}
		withoutSelfBench(c)
		c.LoadBackend, c.Auto.Context, c.Parallel, c.Threads = nil, true, 1, 1
	})
	var answers [2]struct{ Response string }
	for i, numCtx := range []int{8192, 40000} {
		status, _, body := n.Post("/api/generate", fmt.Sprintf(`{"model":"tiny","prompt":%q,"stream":false,"options":{"num_ctx":%d,"num_predict":8,"temperature":0}}`,
			strings.Repeat("an essay. ", 60), numCtx))
		if err := json.Unmarshal([]byte(body), &answers[i]); status != 200 || err != nil {
			t.Fatalf("%d %s", status, body)
		}
		stored(n, 2)
	}
	if m := layoutStatus(n).Models[0]; m.Context != 65536 || m.Restored < 128 || answers[0] != answers[1] {
		t.Errorf("%q from %+v", answers, m)
	}
}

func TestFailedLoadIsRetriedSmaller(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		automaticLayout(t, c, 5000)
		load := c.LoadBackend
		c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
			if o.Sequences == 4 {
				return nil, errors.New("out of memory")
			}
			return load(ctx, o)
		}
	})
	if m := layoutStatus(n).Models[0]; m.Context != 32768 || m.Slots != 3 {
		t.Errorf("%+v", m)
	}
}

func TestFullGPUIsAWarning(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) { automaticLayout(t, c, 100) })
	_, status := n.Get("/admin/status")
	for _, text := range []string{n.ReadyLine(), status} {
		if !strings.Contains(text, "GPU0 has 100 MiB free") || !strings.Contains(text, "stop the programs") {
			t.Errorf("no warning in %s", text)
		}
	}
}

func TestRefusalBeforeLoading(t *testing.T) {
	t.Parallel()
	var host atomic.Int64
	host.Store(16 << 30)
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		automaticLayout(t, c, 0)
		c.Auto, c.Context, c.GPULayers, c.HostMemory, c.KeepAlive = node.Auto{}, 32768, 0, host.Load, 0
	})
	n.Until("the model is unloaded", func(s node.Status) bool { return len(s.Models) == 0 })
	host.Store(3 << 30)
	status, _, body := n.Post("/v1/chat/completions", chat("a", ""))
	if status != 503 || !strings.Contains(body, "KV cache 4.0 GiB") || !strings.Contains(body, "it fits with --parallel 2") {
		t.Errorf("%d %s", status, body)
	}
}

func TestAutomaticDiskBudgetAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		start := func(free, want int64, cached int) {
			t.Helper()
			n := startVirtual(t, enginetest.Options{TokenTime: 200 * time.Microsecond}, func(c *node.Config) {
				c.DataDir, c.Auto.KVDisk = dir, true
				c.FreeDisk = func(string) (int64, error) { return free << 30, nil }
			})
			defer n.Close()
			a, _ := ask(t, n, essay(300, ""), 200)
			if got := layoutStatus(n).KV.Disk.Budget; got != want<<30 || a.Usage.Details.Cached < cached {
				t.Errorf("%d GiB free: budget %d, usage %+v; want %d GiB", free, got, a.Usage, want)
			}
		}
		start(20, 5, 0)
		start(4, 5, 256)
		if err := os.Remove(filepath.Join(dir, "kv-disk-budget")); err != nil { // the first release wrote none
			t.Fatal(err)
		}
		start(4, 10, 256)
	})
}
