package gguftest

import (
	"math/rand/v2"

	"tandem/node/models/gguf"
)

// Projector is a one-layer vision projector with random weights for Named(arch, ...), where
// arch is qwen35 (M-RoPE), gemma3 or gemma4 (non-causal). output is that model's embedding length.
func Projector(arch string, output uint64) *gguf.Writer {
	const width, ff, patch, side = 32, 48, 4, 32
	w := &gguf.Writer{}
	b := &builder{w: w, m: Model{Arch: "clip.vision", Type: gguf.F32}, rng: rand.New(rand.NewPCG(7, 0))}
	w.Set("general.architecture", "clip")
	w.Set("clip.projector_type", map[string]string{"qwen35": "qwen3vl_merger", "gemma3": "gemma3", "gemma4": "gemma4v"}[arch])
	w.Set("clip.has_vision_encoder", true)
	w.Set("clip.use_gelu", true)
	w.Set("clip.vision.attention.layer_norm_epsilon", float32(1e-6))
	w.Set("clip.vision.image_mean", []float32{0.5, 0.5, 0.5})
	w.Set("clip.vision.image_std", []float32{0.5, 0.5, 0.5})
	b.setCounts(map[string]int{"block_count": 1, "embedding_length": width, "feed_forward_length": ff, "attention.head_count": 2,
		"image_size": side * patch, "patch_size": patch, "projection_dim": int(output)})
	linear := func(name string, in, out uint64) {
		b.matrix(name+".weight", in, out)
		b.around(name+".bias", out, 0)
	}
	b.matrix("v.patch_embd.weight", patch, patch, 3, width)
	b.around("v.patch_embd.bias", width, 0)
	b.norm("v.blk.0.ln1.weight", width)
	b.norm("v.blk.0.ln2.weight", width)
	b.norm("v.post_ln.weight", width)
	linear("v.blk.0.attn_out", width, width)
	linear("v.blk.0.ffn_up", width, ff)
	linear("v.blk.0.ffn_down", ff, width)
	switch arch {
	case "qwen35":
		b.setCounts(map[string]int{"spatial_merge_size": 2})
		b.matrix("v.patch_embd.weight.1", patch, patch, 3, width)
		b.matrix("v.position_embd.weight", width, side*side)
		linear("v.blk.0.attn_qkv", width, 3*width)
		linear("mm.0", 4*width, 4*width)
		linear("mm.2", 4*width, output)
		return w
	case "gemma3":
		b.matrix("v.position_embd.weight", width, side*side)
		b.norm("mm.soft_emb_norm.weight", width)
		b.matrix("mm.input_projection.weight", output, width)
	case "gemma4":
		b.matrix("v.position_embd.weight", width, 2*side*side, 2)
		b.matrix("mm.input_projection.weight", width, output)
	}
	for _, name := range []string{"q", "k", "v"} {
		linear("v.blk.0.attn_"+name, width, width)
	}
	return w
}
