package runner

import (
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf"
)

func TestFileGeometry(t *testing.T) {
	f := &gguf.File{
		Summary: gguf.Summary{Architecture: "gpt-oss", Layers: 2, Heads: []uint32{4, 4}, KVHeads: []uint32{2, 2}, KeyLength: 64, ValueLength: 64, SlidingWindow: 128},
		Tensors: []gguf.Tensor{{Name: "token_embd.weight", Bytes: 1000}, {Name: "output_norm.weight", Bytes: 1}, {Name: "blk.0.attn_output.weight", Bytes: 10},
			{Name: "blk.1.ffn_up_exps.weight", Bytes: 300}, {Name: "blk.1.ffn_up_shexp.weight", Bytes: 20}},
	}
	g := Headers.File(f, 1331+4) // with an adapter
	want := []engine.LayerGeometry{{WeightBytes: 12, Window: 128}, {WeightBytes: 322, ExpertBytes: 300}}
	if !slices.Equal(g.PerLayer, want) || g.WeightBytes != 1335 || g.InputBytes != 1000 || g.OutputBytes != 1001 {
		t.Errorf("tied embeddings: %+v", g)
	}
	if got := layout.PrefixBytes(g, engine.Shape{Context: 1024, Sequences: 4, CompactWindow: true}); got != 1024*2*256*2 {
		t.Errorf("a prefix takes %d bytes", got)
	}
	f.Tensors = append(f.Tensors, gguf.Tensor{Name: "output.weight", Bytes: 2000})
	if g := Headers.File(f, 0); g.OutputBytes != 2001 {
		t.Errorf("separate output weights: %+v", g)
	}
}

func TestEncoderYieldsTheGPUToLayersAndContext(t *testing.T) {
	const projector = 900 << 20
	small, large := qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), qwen35("qwen35", 64, 5120, 4, 6144, 27, 0)
	for _, c := range []struct {
		name         string
		geometry     engine.Geometry
		gib          int64
		need, layers int
		onCPU        bool
	}{
		{"context", Headers.File(small, 0), 8, 0, -1, true},
		{"explicit layers", Headers.File(small, 0), 8, 0, 99, true},
		{"long request", Headers.File(small, 0), 12, 160 << 10, -1, true},
		{"partial offload", Headers.File(large, 0), 12, 0, -1, true},
		{"equal layers", engine.Geometry{WeightBytes: 6 << 30, Layers: 32}, 8, 0, -1, true},
		{"room for both", Headers.File(small, 0), 12, 0, -1, false},
	} {
		gpu := engine.Device{Name: "GPU0", Kind: "gpu", FreeBytes: c.gib << 30}
		r := engine.LayoutRequest{Geometry: c.geometry, Trained: 262144, Need: c.need, Host: 30 << 30, Devices: []engine.Device{gpu},
			Shape: engine.Shape{Sequences: 1, MicroBatch: 512, GPULayers: c.layers, Block: 64, Stock: true}}
		text, _ := engine.PlanLayout(r)
		r.Geometry = withProjector(r.Geometry, projector)
		l, err := engine.PlanLayout(r)
		if err != nil || l.Offload.Layers != text.Offload.Layers || l.Shape.Context < max(c.need, min(text.Shape.Context, 32768)) {
			t.Errorf("%s: %v, %v; without a projector %v", c.name, l, err, text)
		}
		want := text.Memory.Weights
		if c.onCPU {
			want += 2 * projector
		}
		if l.Memory.Weights != want || withLayout(engine.LoadOptions{}, l).CPUEncoder != c.onCPU {
			t.Errorf("%s: %v has %d bytes of weights on the host, want %d", c.name, l, l.Memory.Weights, want)
		}
		gpu.Name = "GPU1"
		r.Devices = append(r.Devices, gpu)
		if _, ok := engine.PlanReplica(r, l, l.Offload.GPUs); ok != (l.Offload.Layers > c.geometry.Layers) {
			t.Errorf("%s: a replica of %v: %v", c.name, l, ok)
		}
	}
}
