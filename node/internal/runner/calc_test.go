package runner

import (
	"os"
	"path/filepath"
	"testing"

	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/models"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// noGPUs is the driver of a machine without GPUs.
type noGPUs struct{ engine.Driver }

func (noGPUs) Devices() []engine.Device { return nil }

func TestCalcPlansAsANodeWithDefaultFlags(t *testing.T) {
	system := overcommits
	overcommits = func() bool { return true } // calc plans for machines that can have a pool
	t.Cleanup(func() { overcommits = system })
	full, windowed := gguftest.Llama(), gguftest.Gemma3()
	for _, m := range []*gguftest.Model{&full, &windowed} {
		m.Context, m.Layers, m.Embedding, m.Heads, m.KVHeads, m.HeadDim = 32768, 8, 32, 8, 8, 128
	}
	for name, data := range map[string][]byte{builtin.Name: builtin.GGUF, "32k": full.Bytes(), "32k-window": windowed.Bytes()} {
		path := filepath.Join(t.TempDir(), name+".gguf")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		c, _, err := config.LoadConfig(config.Sources{Auto: true, Flags: map[string][]string{"data-dir": {t.TempDir()}, "model": {path}, "engine": {"embedded"}}})
		if err != nil {
			t.Fatal(err)
		}
		store, err := models.Open(models.Config{Dir: t.TempDir()})
		if err != nil {
			t.Fatal(err)
		}
		m, err := store.AddPath(path)
		if err != nil {
			t.Fatal(err)
		}
		file, err := gguf.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		for memory := int64(32 << 20); memory <= 64<<30; memory += memory / 2 {
			c.HostMemory = func() int64 { return memory }
			want, refusal := engine.PlanLayout(NewPreview(t.Context(), c, noGPUs{}, store).LayoutRequest(m))
			r, err := calc.Answer(calc.FromGGUF(file), calc.Question{KVType: c.KVType, MicroBatch: MicroBatch, CacheRAM: -1, Memory: []int64{memory}})
			if err != nil {
				t.Fatal(err)
			}
			got := r.Memory
			if got.Total != want.Memory.Total() || got.Context != want.Shape.Context || got.Sequences != want.Shape.Sequences || got.Boxes[0].Fits != (refusal == nil) {
				t.Errorf("%s in %d MiB: calc has %+v; a node plans %v in %d bytes (%v)", name, memory>>20, got, want, want.Memory.Total(), refusal)
			}
			if memory > 32<<30 && (got.Context != min(file.ContextLength, 32768) || got.Sequences != 4) {
				t.Errorf("%s with ample memory: %+v", name, got)
			}
		}
	}
}
