package nearest

import "testing"

func TestModel(t *testing.T) {
	const smol = "hf.co/HuggingFaceTB/SmolLM2-135M-Instruct:Q8_0"
	known := []string{"m:latest", "qwen3:14b-coder", "qwen3:4b", smol}
	for typed, want := range map[string]string{"qwen3-4b": "qwen3:4b", "smollm2": smol, "SmolLM-135M-Instruct": smol, "x": "", "llama": "", "qwen3:4b": "", "": ""} {
		if got := Model(typed, known); got != want {
			t.Errorf("%q: got %q, want %q", typed, got, want)
		}
	}
}
