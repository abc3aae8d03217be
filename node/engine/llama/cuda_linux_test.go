package llama

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// card is a device of testdata/cuda_standin.cpp with its counters.
type card struct {
	engine.Device
	Context, Pending, Waits, Copies, Attention int
}

func readCard(t *testing.T, name string) card {
	t.Helper()
	for _, d := range Devices() {
		if c := (card{Device: d}); d.Name == name && json.Unmarshal([]byte(d.Description), &c) == nil {
			return c
		}
	}
	t.Fatalf("no %s among %+v", name, Devices())
	return card{}
}

// runWithStandIn builds the stand-in and repeats the test in a child process, because
// backends cannot be unloaded. Its soname makes the library answer for NVML too.
func runWithStandIn(t *testing.T) {
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/ollama/ollama").Output()
	if err != nil {
		t.Fatal(err)
	}
	dir, ggml := t.TempDir(), strings.TrimSpace(string(module))+"/ml/backend/ggml/ggml"
	build := exec.Command(goEnv(t, "CXX"), "-std=c++23", "-O1", "-shared", "-fPIC", "-Wl,-soname,libnvidia-ml.so.1", "-I", ggml+"/include", "-I", ggml+"/src",
		"-o", filepath.Join(dir, "libggml-cuda.so"), "testdata/cuda_standin.cpp")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
	child.Env = append(os.Environ(), "TANDEM_TEST_STANDIN="+dir)
	out, err := child.CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name()+"/")) {
		t.Fatalf("the child process failed: %v", err)
	}
}

func TestCUDAStandIn(t *testing.T) {
	if testing.Short() {
		t.Skip("runs the C++ compiler")
	}
	dir := os.Getenv("TANDEM_TEST_STANDIN")
	if dir == "" {
		runWithStandIn(t)
		return
	}
	LoadBackends(dir)
	g := gguftest.Llama()
	g.Layers, g.HeadDim = 12, 64
	first, both := []string{"CUDA0"}, []string{"CUDA0", "CUDA1"}

	// layers counts the layers whose attention each card has computed when Decode returns.
	layers := func(t *testing.T, m *model) (n [2]int) {
		for i, name := range both {
			n[i] = -readCard(t, name).Attention
		}
		(&stream{t: t, m: m}).prefill(randomTokens(1, 8))
		for i, name := range both {
			c := readCard(t, name)
			if n[i] += c.Attention; c.Pending > 0 {
				t.Errorf("Decode returned with %d operations pending on %s", c.Pending, name)
			}
		}
		return n
	}

	t.Run("memory", func(t *testing.T) {
		for _, want := range []engine.Device{
			{Name: "CUDA0", Kind: "gpu", FreeBytes: 24 << 30, TotalBytes: 24 << 30},
			{Name: "CUDA1", Kind: "gpu", FreeBytes: 8 << 30, TotalBytes: 8 << 30},
			{Name: "CUDA2", Kind: "igpu", FreeBytes: 64 << 30, TotalBytes: 64 << 30},
			{Name: "CUDA3", Kind: "gpu", FreeBytes: 0, TotalBytes: 1 << 30},
		} {
			got := readCard(t, want.Name).Device
			if got.Description, got.ID = "", ""; got != want {
				t.Errorf("%+v, want %+v", got, want)
			}
		}
		if readCard(t, "CUDA0").Context != 0 {
			t.Error("listing devices created a context on a card that NVML knows")
		}
	})

	t.Run("all layers", func(t *testing.T) {
		geometry := engine.Geometry{WeightBytes: 16 << 30, Layers: g.Layers, Embedding: g.Embedding}
		placed, err := engine.PlaceLayers(geometry, engine.Shape{Context: 512, Sequences: 1, MicroBatch: 512, GPULayers: -1}, Devices())
		if err != nil || placed.Layers != g.Layers+1 {
			t.Fatalf("%+v, %v", placed, err)
		}
		m := loadWriter(t, g.Writer(), Options{GPULayers: placed.Layers, GPUs: placed.GPUs})
		if got := layers(t, m); got != [2]int{12, 0} || len(m.info.Warnings) > 0 {
			t.Errorf("layers by card: %v, warnings: %q", got, m.info.Warnings)
		}
	})

	t.Run("split", func(t *testing.T) {
		if got := layers(t, loadWriter(t, g.Writer(), Options{GPULayers: -1, GPUs: both, GPUSplit: []int{3, 10}})); got != [2]int{3, 9} {
			t.Errorf("layers by card: %v, want 3 and 9", got)
		}
	})

	t.Run("experts", func(t *testing.T) {
		used := func(experts int) int64 {
			m := loadWriter(t, mixture(g), Options{GPULayers: -1, GPUs: first, CPUExperts: experts, Batch: 8})
			defer m.Close()
			if got := layers(t, m); got[0] != g.Layers {
				t.Errorf("CPUExperts %d: attention of %d layers is on the GPU", experts, got[0])
			}
			c := readCard(t, "CUDA0")
			return c.TotalBytes - c.FreeBytes
		}
		all, layer := used(0), int64(3*4*g.Embedding*g.FF*4)
		for experts, want := range map[int]int64{2: 2, 11: 11, 100: 12, -1: 12} {
			if got := (all - used(experts) + layer/2) / layer; got != want {
				t.Errorf("CPUExperts %d frees the memory of %d layers' experts, want %d", experts, got, want)
			}
		}
	})

	t.Run("no flash attention", func(t *testing.T) {
		odd := g
		odd.HeadDim = 192
		for _, c := range []struct {
			kv, warning string
			layers      int
		}{{"f16", "attention is slower", 12}, {"q8_0", "use --kv-type f16", 0}} {
			m := loadWriter(t, odd.Writer(), Options{GPULayers: -1, GPUs: first, KVType: c.kv})
			if got := layers(t, m)[0]; got != c.layers || !strings.Contains(strings.Join(m.info.Warnings, ""), c.warning) || m.info.KV.Bytes() == 0 {
				t.Errorf("%s: attention of %d layers is on the GPU; warnings %q, %d KV bytes", c.kv, got, m.info.Warnings, m.info.KV.Bytes())
			}
		}
	})

	t.Run("flash attention with CPU layers", func(t *testing.T) {
		m := loadWriter(t, g.Writer(), Options{Context: 256, Sequences: 32, GPULayers: 6, GPUs: first})
		if got := layers(t, m)[0]; got != 6 || len(m.info.Warnings) > 0 {
			t.Errorf("attention of %d layers is on the GPU; warnings %q", got, m.info.Warnings)
		}
	})

	t.Run("batched copies", func(t *testing.T) {
		// One layer on the CPU, ten on the first card, one on the second.
		m := loadWriter(t, g.Writer(), Options{Context: 4096, Sequences: 2, GPULayers: 11, GPUs: both, GPUSplit: []int{10, 1}})
		blocks, rng := make([]engine.Rows, 68), rand.NewChaCha8([32]byte{})
		for i := range blocks {
			blocks[i] = engine.Rows{Tokens: 60, Data: make([]byte, 60*m.info.KV.Bytes())}
			rng.Read(blocks[i].Data)
		}
		costs := func(name string, waits, copies int, f func() error) {
			before := readCard(t, "CUDA0")
			err := f()
			if c := readCard(t, "CUDA0"); err != nil || c.Waits-before.Waits != waits || c.Copies-before.Copies != copies {
				t.Errorf("%s: %d waits and %d copies, want %d and %d; error: %v", name, c.Waits-before.Waits, c.Copies-before.Copies, waits, copies, err)
			}
		}
		costs("import", 1, 20, func() error { return m.Import(1, 0, blocks[:4]) })
		costs("import beyond the staging buffer", 2, 21, func() error { return m.Import(1, 240, blocks[4:]) })
		costs("export", 1, 20, func() error { return m.Export(1, 60, 120, make([]byte, len(blocks[0].Data))) })
		if err := m.Copy(1, 0, 68*60); err != nil {
			t.Fatal(err)
		}
		for i, got := range inBlocks(t, m, 0, 68*60, 60) {
			if !bytes.Equal(got.Data, blocks[i].Data) {
				t.Fatalf("block %d changed", i)
			}
		}
	})

	if c := readCard(t, "CUDA0"); c.FreeBytes != c.TotalBytes {
		t.Errorf("%d bytes remain allocated", c.TotalBytes-c.FreeBytes)
	}
}
