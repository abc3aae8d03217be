package gguf

import "testing"

func TestWhichVectorsOllamaLeavesRaw(t *testing.T) {
	for _, tc := range []struct {
		arch, tokenizer string
		normalize       any
		raw             bool
	}{
		{"bert", "bert", nil, false},
		{"bert", "bert", false, true},
		{"bert", "t5", true, true},
		{"nomic-bert", "bert", nil, true},
		{"nomic-bert", "bert", true, false},
		{"nomic-bert-moe", "t5", nil, true},
		{"qwen3", "gpt2", false, false},
	} {
		f := File{Summary: Summary{Architecture: tc.arch, Tokenizer: tc.tokenizer}, Metadata: map[string]any{tc.arch + ".normalize_embeddings": tc.normalize}}
		if f.rawInOllama() != tc.raw {
			t.Errorf("want %+v", tc)
		}
	}
}
