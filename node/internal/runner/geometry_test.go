package runner

import (
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf"
)

func TestFileGeometry(t *testing.T) {
	f := &gguf.File{
		Summary: gguf.Summary{Architecture: "gpt-oss", Layers: 2, Heads: []uint32{4, 4}, KVHeads: []uint32{2, 2}, KeyLength: 64, ValueLength: 64, SlidingWindow: 128},
		Tensors: []gguf.Tensor{{Name: "token_embd.weight", Bytes: 1000}, {Name: "output_norm.weight", Bytes: 1}, {Name: "blk.0.attn_output.weight", Bytes: 10},
			{Name: "blk.1.ffn_up_exps.weight", Bytes: 300}, {Name: "blk.1.ffn_up_shexp.weight", Bytes: 20}},
	}
	g := fileGeometry(f, 1331+4) // with an adapter
	want := []engine.LayerGeometry{{WeightBytes: 12, Window: 128}, {WeightBytes: 322, ExpertBytes: 300}}
	if !slices.Equal(g.PerLayer, want) || g.WeightBytes != 1335 || g.InputBytes != 1000 || g.OutputBytes != 1001 {
		t.Errorf("tied embeddings: %+v", g)
	}
	if got := PrefixBytes(g, engine.Shape{Context: 1024, Sequences: 4, CompactWindow: true}); got != 1024*2*256*2 {
		t.Errorf("a prefix takes %d bytes", got)
	}
	f.Tensors = append(f.Tensors, gguf.Tensor{Name: "output.weight", Bytes: 2000})
	if g := fileGeometry(f, 0); g.OutputBytes != 2001 {
		t.Errorf("separate output weights: %+v", g)
	}
}
