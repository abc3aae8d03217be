package gguf

import "slices"

// Shards distributes the tensors over count files, as llama-gguf-split does with
// --no-tensor-first-split: the first holds only the metadata. count is at least 2.
func (w *Writer) Shards(count int) []*Writer {
	shards := []*Writer{{keys: slices.Clone(w.keys), err: w.err}}
	for i := range count - 1 {
		from, to := len(w.tensors)*i/(count-1), len(w.tensors)*(i+1)/(count-1)
		shards = append(shards, &Writer{tensors: slices.Clone(w.tensors[from:to])})
	}
	for i, shard := range shards {
		shard.Set("split.no", uint16(i))
		shard.Set("split.count", uint16(count))
		shard.Set("split.tensors.count", int32(len(w.tensors)))
	}
	return shards
}
