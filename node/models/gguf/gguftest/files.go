package gguftest

import "tandem/node/models/gguf"

// OutputAdapter is a LoRA adapter for the first layer's attention output. Different
// strengths give different adapters.
func (m Model) OutputAdapter(strength float32) *gguf.Writer {
	const rank = 8
	w := &gguf.Writer{}
	w.Set("general.architecture", m.Arch)
	w.Set("general.type", "adapter")
	w.Set("adapter.type", "lora")
	w.Set("adapter.lora.alpha", float32(rank))
	matrix := func(suffix string, columns, rows int) {
		values := make([]float32, columns*rows)
		for i := range values {
			values[i] = strength * float32(i%7-3)
		}
		w.Floats("blk.0.attn_output.weight"+suffix, gguf.F32, []uint64{uint64(columns), uint64(rows)}, values)
	}
	matrix(".lora_a", m.Heads*m.HeadDim, rank)
	matrix(".lora_b", rank, m.Embedding)
	return w
}

// Files encodes writers that are known to be valid.
func Files(writers ...*gguf.Writer) [][]byte {
	var files [][]byte
	for _, w := range writers {
		data, err := w.Bytes()
		if err != nil {
			panic(err)
		}
		files = append(files, data)
	}
	return files
}
