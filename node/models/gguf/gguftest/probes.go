package gguftest

import "tandem/node/models/gguf"

// The probes are models of a few megabytes, each with one feature of published models at its real
// head and state sizes, by which GPU backends choose kernels.

const probeVocab = 1024

func probe(arch string, layers, headDim int) Model {
	return Model{Arch: arch, Name: "probe " + arch, Layers: layers, Embedding: 256, FF: 256, Heads: 4, KVHeads: 2, HeadDim: headDim,
		Context: 4096, Template: ChatML, Seed: 9}
}

// RecurrentProbe is a Qwen 3.5 with three gated delta nets and one attention layer.
func RecurrentProbe() *gguf.Writer {
	return probe("qwen35", 4, 256).startTied(mixes["Q8_0"], probeVocab).qwen35(qwen35Sizes{state: 128, groups: 2, heads: 4, rope: []int32{11, 11, 10, 0}})
}

// ExpertsProbe is a Qwen 3 MoE in Q4_K_M. Every token uses all experts, in its own order, so that
// rounding cannot change which are chosen.
func ExpertsProbe() *gguf.Writer {
	const experts = 8
	return probe("qwen3moe", 2, 128).family(func(m Model) *builder { return m.startTied(mixes["Q4_K_M"], probeVocab) }, experts, experts)
}

// WindowProbe is a Gemma 4 with a sliding window of 16 tokens in the first of its two layers.
func WindowProbe() *gguf.Writer {
	return probe("gemma4", 2, 256).startTied(mixes["Q8_0"], probeVocab).gemma4(16, 2, 0, 0)
}

// QuantizedProbe is a Llama with the K-quants and I-quants of 3- and 4-bit files.
func QuantizedProbe() *gguf.Writer { return probe("llama", 4, 128).quantized(mixes["UD"], probeVocab) }
