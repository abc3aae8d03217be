package gguf

import (
	"cmp"
	"slices"
)

// llamaCppBuilds are Hugging Face repositories for the families that Ollama packs for its
// own engine, by architecture and layer count; 0 is the example for any other size.
var llamaCppBuilds = map[string]map[uint64]string{
	"gptoss":     {0: "ggml-org/gpt-oss-20b-GGUF", 36: "ggml-org/gpt-oss-120b-GGUF"},
	"gemma3":     {0: "ggml-org/gemma-3-4b-it-GGUF", 48: "ggml-org/gemma-3-12b-it-GGUF", 62: "ggml-org/gemma-3-27b-it-GGUF"},
	"gemma3n":    {0: "ggml-org/gemma-3n-E4B-it-GGUF"},
	"gemma4":     {0: "ggml-org/gemma-4-E4B-it-GGUF"},
	"qwen35":     {0: "unsloth/Qwen3.5-9B-GGUF", 64: "unsloth/Qwen3.5-27B-GGUF"},
	"qwen35moe":  {0: "unsloth/Qwen3.5-35B-A3B-GGUF"},
	"llama4":     {0: "unsloth/Llama-4-Scout-17B-16E-Instruct-GGUF"},
	"mistral3":   {0: "unsloth/Mistral-Small-3.2-24B-Instruct-2506-GGUF"},
	"olmo3":      {0: "unsloth/Olmo-3-7B-Instruct-GGUF"},
	"qwen25vl":   {0: "ggml-org/Qwen2.5-VL-7B-Instruct-GGUF"},
	"qwen3vl":    {0: "Qwen/Qwen3-VL-8B-Instruct-GGUF", 64: "Qwen/Qwen3-VL-32B-Instruct-GGUF"},
	"qwen3vlmoe": {0: "Qwen/Qwen3-VL-30B-A3B-Instruct-GGUF"},
}

// ollamaOnly are architecture names that no llama.cpp uses.
var ollamaOnly = []string{"gptoss", "olmo3", "qwen25vl"}

// packedForOllama refuses a supported model in a layout that only Ollama reads, and names
// a replacement.
func (f *File) packedForOllama(arch string) *FormatError {
	builds := llamaCppBuilds[arch]
	if builds == nil {
		return nil
	}
	layers, _ := f.Uint(arch + ".block_count")
	const advice = "the file is packed for Ollama's own engine; pull a llama.cpp build of the model, such as hf.co/"
	if arch == "gemma3" && f.tensorsByName()["dense.0.weight"] != nil {
		return refuse("tensor dense.0.weight", "belongs to EmbeddingGemma: %s", advice+"ggml-org/embeddinggemma-300M-GGUF")
	}
	remedy := advice + cmp.Or(builds[layers], builds[0])
	if slices.Contains(ollamaOnly, arch) {
		return refuse("general.architecture", "is %s: %s", quote(arch), remedy)
	}
	if i := slices.IndexFunc(f.Tensors, func(t Tensor) bool { return other(t.Name) }); i >= 0 {
		return refuse("tensor "+f.Tensors[i].Name, "belongs to a vision or audio part: %s", remedy)
	}
	return nil
}
