package gguftest

import (
	"fmt"
	"maps"
	"slices"

	"tandem/node/models/gguf"
)

const qwen35Vocab = 248320

// benchmarks have the layer sizes of published models. Those with a fraction of the layers
// have the same fraction of the vocabulary, so that the output head keeps its share of the work.
var benchmarks = map[string]func(Model, mix) *gguf.Writer{
	"llama": func(m Model, types mix) *gguf.Writer { // Llama 3.2 1B
		m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = 16, 2048, 8192, 32, 8, 64
		return m.quantized(types, 128256)
	},
	"llama-8b": func(m Model, types mix) *gguf.Writer { // Llama 3.1 8B
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "llama", 32, 4096, 14336, 32, 8, 128
		return m.quantized(types, 128256)
	},
	"qwen35": func(m Model, types mix) *gguf.Writer { // Qwen3.5-2B
		m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = 24, 2048, 6144, 8, 2, 256
		return m.startTied(types, qwen35Vocab).qwen35(qwen35Sizes{state: 128, groups: 16, heads: 16, rope: []int32{11, 11, 10, 0}})
	},
	"qwen35moe": func(m Model, types mix) *gguf.Writer { // 4 of the 40 layers of Qwen3.5-35B-A3B
		m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = 4, 2048, 512, 16, 2, 256
		b, shape := m.startQuantized(types, qwen35Vocab/10), []uint64{2048, qwen35Vocab / 10}
		// Strong embeddings make routing depend on the token, so that it spreads over all experts.
		b.blocks("token_embd.weight", types.typeOf("token_embd.weight"), shape, 4)
		b.norm("output_norm.weight", shape[0])
		b.matrix("output.weight", shape[0], shape[1])
		return b.qwen35(qwen35Sizes{state: 128, groups: 16, heads: 32, experts: 256, used: 8, rope: []int32{11, 11, 10, 0}})
	},
	"qwen35-state": func(m Model, types mix) *gguf.Writer { // the recurrent state of Qwen3.5-27B, with narrow layers
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "qwen35", 64, 256, 256, 2, 1, 256
		return m.startTied(types, 1024).qwen35(qwen35Sizes{state: 128, groups: 16, heads: 48, rope: []int32{11, 11, 10, 0}})
	},
	"gemma4": func(m Model, types mix) *gguf.Writer { // 6 of the 48 layers of Gemma 4 12B
		const global = "blk.5."
		m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = 6, 3840, 15360, 16, 8, 256
		b := m.startTied(types, 262144/8)
		w := b.gemma4(1024, 6, 0, 0)
		// The layer with full attention has one KV head, whose keys also serve as its values.
		w.Set("gemma4.attention.head_count_kv", []int32{8, 8, 8, 8, 8, 1})
		w.Remove(global + "attn_k.weight")
		w.Remove(global + "attn_v.weight")
		b.matrix(global+"attn_k.weight", 3840, 512)
		return w
	},
	"mtp":       predictingBenchmark(15), // right for about 80 % of the tokens
	"mtp-wrong": predictingBenchmark(-15),
	// For groups. Only the last rank runs the output head, which here has 2 % of the weights, as in a 70B model.
	"dense-1b": func(m Model, types mix) *gguf.Writer {
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "llama", 16, 2048, 8192, 32, 8, 64
		return m.quantized(types, 8192)
	},
	"moe-1b": func(m Model, types mix) *gguf.Writer {
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "qwen3moe", 6, 2048, 1536, 16, 4, 128
		return m.family(func(m Model) *builder { return m.startTied(types, 2048) }, 16, 8)
	},
	"divisible-llama":    func(Model, mix) *gguf.Writer { return Divisible("llama") },
	"divisible-qwen3moe": func(Model, mix) *gguf.Writer { return Divisible("qwen3moe") },
	"one-layer": func(m Model, types mix) *gguf.Writer { // for Q8_0: little work besides sampling
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "llama", 1, 64, 64, 1, 1, 64
		return m.quantized(types, qwen35Vocab)
	},
	"narrow": func(m Model, types mix) *gguf.Writer { // for long prompts on a software GPU
		m.Arch, m.Layers, m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = "llama", 1, 256, 512, 1, 1, 64
		return m.quantized(types, 8192)
	},
}

// Benchmark builds a random model of real proportions, quantized as mixName says. Its matrices
// are drawn as the file is written.
func Benchmark(name, mixName string) (*gguf.Writer, error) {
	build, ok := benchmarks[name]
	if !ok {
		return nil, fmt.Errorf("no model %q; use one of %v", name, slices.Sorted(maps.Keys(benchmarks)))
	}
	types, ok := mixes[mixName]
	if !ok {
		return nil, fmt.Errorf("no mix %q; use one of %v", mixName, slices.Sorted(maps.Keys(mixes)))
	}
	w := build(Model{Arch: name, Name: "random " + name, Context: 131072, Template: ChatML, Seed: 1}, types)
	_, err := w.Check()
	return w, err
}

// startTied starts a quantized model whose embeddings are also its output head.
func (m Model) startTied(types mix, vocab int) *builder {
	b := m.startQuantized(types, vocab)
	b.matrix("token_embd.weight", uint64(m.Embedding), uint64(vocab))
	b.norm("output_norm.weight", uint64(m.Embedding))
	return b
}
