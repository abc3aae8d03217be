package llama

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tandem/internal/platform"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// logprobs are those of the best token at each of some fixed positions.
func logprobs(t *testing.T, m *model) []float32 {
	tokens := randomTokens(4, 44)
	m.Remove(0, 0)
	s := newStream(t, m, 0, telling(), tokens[:40], nil)
	s.prefill(tokens[:40])
	return s.follow(4, tokens[40:])
}

func randomWeights(seed, n uint64) []float32 {
	rng := rand.New(rand.NewPCG(seed, 0))
	values := make([]float32, n)
	for i := range values {
		values[i] = float32(rng.NormFloat64() / 8)
	}
	return values
}

// refused checks that Load fails with an error that has want and no directory.
func refused(t *testing.T, o Options, want string) {
	t.Helper()
	o.Context = 256
	m, err := Load(t.Context(), o)
	if err == nil {
		m.Close()
	}
	if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), filepath.Dir(filepath.Dir(o.Path))) {
		t.Errorf("got %v, want an error with %q and without directories", err, want)
	}
}

func TestSplitModel(t *testing.T) {
	g := gguftest.Llama()
	dir := t.TempDir()
	var names, paths []string
	g.Writer().Edit(func(t *gguf.Tensor) { names = append(names, t.Name) })
	for part := range 3 {
		w := g.Writer()
		w.Set("split.no", uint16(part))
		w.Set("split.count", uint16(3))
		w.Set("split.tensors.count", int32(len(names)))
		for i, name := range names {
			if i%3 != part {
				w.Remove(name)
			}
		}
		paths = append(paths, filepath.Join(dir, fmt.Sprintf("m-%05d-of-00003.gguf", part+1)))
		if err := platform.Link(writeModel(t, w), paths[part]); err != nil {
			t.Fatal(err)
		}
	}
	split := loadFile(t, Options{Path: paths[0], Context: 512, Threads: 1})
	if got, want := logprobs(t, split), logprobs(t, tiny(t, Options{})); !slices.Equal(got, want) {
		t.Errorf("split: %v, in one file: %v", got, want)
	}
	split.Close() // Windows keeps a mapped file
	if err := os.Remove(paths[2]); err != nil {
		t.Fatal(err)
	}
	refused(t, Options{Path: paths[0]}, "m-00003-of-00003.gguf")
	r, err := OpenReader(paths[0])
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, want := r.Vocab().Size(), split.Vocab().Size(); got != want {
		t.Errorf("the first part has %d tokens, want %d", got, want)
	}
}

// lora is an adapter of rank 1 for the layer matrices of g whose names contain part.
func lora(g gguftest.Model, part string) *gguf.Writer {
	w := &gguf.Writer{}
	w.Set("general.type", "adapter")
	w.Set("general.architecture", g.Arch)
	w.Set("adapter.type", "lora")
	w.Set("adapter.lora.alpha", float32(2))
	g.Writer().Edit(func(t *gguf.Tensor) {
		if len(t.Shape) == 2 && strings.Contains(t.Name, part) {
			w.Floats(t.Name+".lora_a", gguf.F32, []uint64{t.Shape[0], 1}, randomWeights(1, t.Shape[0]))
			w.Floats(t.Name+".lora_b", gguf.F32, []uint64{1, t.Shape[1]}, randomWeights(2, t.Shape[1]))
		}
	})
	return w
}

func TestAdapterEqualsMergedWeights(t *testing.T) {
	const name, n = "blk.0.attn_output.weight", 64
	merged := func(scale float32) *gguf.Writer {
		w, values, a, b := gguftest.Llama().Writer(), randomWeights(3, n*n), randomWeights(1, n), randomWeights(2, n)
		for i := range values {
			values[i] += 2 * scale * a[i%n] * b[i/n]
		}
		w.Remove(name)
		w.Floats(name, gguf.F32, []uint64{n, n}, values)
		return w
	}
	path := writeModel(t, lora(gguftest.Llama(), name))
	base := logprobs(t, loadWriter(t, merged(0), Options{}))
	for scale, adapters := range map[float32][]Adapter{1: {{Path: path}}, -2: {{Path: path, Scale: -2}}, 3: {{Path: path, Scale: 1}, {Path: path, Scale: 2}}} {
		got := logprobs(t, loadWriter(t, merged(0), Options{Adapters: adapters, Threads: 2}))
		want := logprobs(t, loadWriter(t, merged(scale), Options{}))
		if !(maxDifference(got, want) < 0.002) || maxDifference(got, base) < 0.02 {
			t.Errorf("scale %g: %v, merged: %v, without the adapter: %v", scale, got, want, base)
		}
	}
}

// Adapters on every matrix of a deep model exceed llama.cpp's own limit on graph nodes.
func TestAdaptersOfDeepModel(t *testing.T) {
	g := gguftest.Llama()
	g.Layers = 28
	path := writeModel(t, lora(g, "blk."))
	one := logprobs(t, loadWriter(t, g.Writer(), Options{Adapters: []Adapter{{Path: path, Scale: 0.75}}}))
	three := logprobs(t, loadWriter(t, g.Writer(), Options{Adapters: slices.Repeat([]Adapter{{Path: path, Scale: 0.25}}, 3)}))
	if !(maxDifference(one, three) < 0.01) {
		t.Errorf("one adapter: %v, three thirds of it: %v", one, three)
	}
}

func TestAdapterRefused(t *testing.T) {
	g, wider := gguftest.Llama(), gguftest.Llama()
	wider.FF *= 2
	activated := lora(g, "blk.")
	activated.Set("adapter.alora.invocation_tokens", []uint32{1})
	stacked := lora(g, "blk.0.attn_q")
	stacked.Remove("blk.0.attn_q.weight.lora_a")
	stacked.Floats("blk.0.attn_q.weight.lora_a", gguf.F32, []uint64{64, 1, 3}, randomWeights(1, 64*3))
	path := writeModel(t, g.Writer())
	for want, w := range map[string]*gguf.Writer{
		"arch mismatch": lora(gguftest.Qwen3(), "blk."), "incorrect shape": lora(wider, "blk."), "general.type": g.Writer(),
		"aLoRA": activated, "does not fit this base model": stacked,
	} {
		refused(t, Options{Path: path, Adapters: []Adapter{{Path: writeModel(t, w)}}}, want)
	}
	refused(t, Options{Path: path, Adapters: []Adapter{{Path: path + ".missing"}}}, "tiny.gguf.missing")
	refused(t, Options{Path: path, Adapters: []Adapter{{Path: path, Scale: float32(math.NaN())}}}, "finite")
}

// mixture turns a Llama into a mixture of four experts.
func mixture(g gguftest.Model) *gguf.Writer {
	const experts = 4
	w, embedding, ff := g.Writer(), uint64(g.Embedding), uint64(g.FF)
	w.Set("llama.expert_count", uint32(experts))
	w.Set("llama.expert_used_count", uint32(2))
	for layer := range uint64(g.Layers) {
		prefix := fmt.Sprintf("blk.%d.ffn_", layer)
		w.Floats(prefix+"gate_inp.weight", gguf.F32, []uint64{embedding, experts}, randomWeights(layer, embedding*experts))
		for i, name := range []string{"gate", "up", "down"} {
			shape := []uint64{embedding, ff, experts}
			if name == "down" {
				shape = []uint64{ff, embedding, experts}
			}
			w.Remove(prefix + name + ".weight")
			w.Floats(prefix+name+"_exps.weight", gguf.F32, shape, randomWeights(100+3*layer+uint64(i), embedding*ff*experts))
		}
	}
	return w
}
