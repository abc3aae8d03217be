package runner

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf"
)

// header describes a model with 4.85-bit weights, given in billions of parameters.
func header(s gguf.Summary, kvHeads []uint32, total, experts float64, counts map[string]uint32) *gguf.File {
	s.Heads, s.KVHeads = slices.Repeat([]uint32{32}, s.Layers), slices.Repeat(kvHeads, s.Layers/len(kvHeads))
	f := &gguf.File{Summary: s, Metadata: map[string]any{}}
	for key, n := range counts {
		f.Metadata[s.Architecture+"."+key] = n
	}
	add := func(name string, billions float64) {
		f.Tensors = append(f.Tensors, gguf.Tensor{Name: name, Bytes: int64(billions * 1e9 * 4.85 / 8)})
		total -= billions
	}
	embeddings := float64(s.VocabSize*s.Embedding) / 1e9
	if add("token_embd.weight", embeddings); s.Architecture != "gemma4" {
		add("output.weight", embeddings)
	}
	dense := total - experts
	for i := range s.Layers {
		add(fmt.Sprintf("blk.%d.attn_q.weight", i), dense/float64(s.Layers))
		add(fmt.Sprintf("blk.%d.ffn_gate_up_exps.weight", i), experts/float64(s.Layers))
	}
	return f
}

func qwen35(arch string, layers, width int, kvHeads, inner uint32, total, experts float64) *gguf.File {
	return header(gguf.Summary{Architecture: arch, Layers: layers, Embedding: width, ExpertsUsed: min(8, int(experts)), VocabSize: 248320, KeyLength: 256, ValueLength: 256, IsHybrid: true},
		[]uint32{kvHeads}, total, experts,
		map[string]uint32{"full_attention_interval": 4, "ssm.conv_kernel": 4, "ssm.inner_size": inner, "ssm.group_count": 16, "ssm.state_size": 128, "expert_feed_forward_length": 512, "expert_count": 256})
}

func gemma4(layers, width int, local, global, shared uint32, total, experts float64) *gguf.File {
	f := header(gguf.Summary{Architecture: "gemma4", Layers: layers, Embedding: width, ExpertsUsed: min(8, int(experts)), VocabSize: 262144, KeyLength: 512, ValueLength: 512, SlidingWindow: 1024},
		[]uint32{local, local, local, local, local, global}, total, experts,
		map[string]uint32{"attention.key_length_swa": 256, "attention.value_length_swa": 256, "attention.shared_kv_layers": shared, "expert_feed_forward_length": 704, "expert_count": 128})
	f.Metadata["gemma4.attention.sliding_window_pattern"] = gguf.Array{Values: slices.Repeat([]any{true, true, true, true, true, false}, layers/6)}
	return f
}

func TestLayoutsOfRecentModels(t *testing.T) {
	mla := header(gguf.Summary{Architecture: "deepseek2", Layers: 47, Embedding: 2048, ExpertsUsed: 4, VocabSize: 154880, KeyLength: 576, ValueLength: 512},
		[]uint32{1}, 30, 27.8, map[string]uint32{"attention.key_length_mla": 256, "expert_feed_forward_length": 1536})
	for _, c := range []struct {
		name         string
		file         *gguf.File
		token, state int64  // bytes
		context      [4]int // the least with all layers on a GPU of 8, 12, 16 and 24 GiB, in Ki tokens
	}{
		{"Qwen3.5-9B", qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), 32 << 10, 50.25 * (1 << 20), [4]int{52, 128, 128, 128}},
		{"Qwen3.5-27B", qwen35("qwen35", 64, 5120, 4, 6144, 27, 0), 64 << 10, 149.625 * (1 << 20), [4]int{3: 88}},
		{"Qwen3.5-35B-A3B", qwen35("qwen35moe", 40, 2048, 2, 4096, 34.7, 32.2), 20 << 10, 62.8125 * (1 << 20), [4]int{8, 8, 8, 120}},
		{"Gemma-4-26B-A4B", gemma4(30, 2816, 8, 2, 0, 25.2, 22.8), 220 << 10, 0, [4]int{8, 8, 8, 128}},
		{"Gemma-4-31B", gemma4(60, 5376, 16, 4, 0, 30.7, 0), 880 << 10, 0, [4]int{3: 28}},
		{"Gemma 4 with shared KV", gemma4(42, 2560, 2, 2, 18, 4.5, 0), 56 << 10, 0, [4]int{32, 32, 32, 32}},
		{"GLM-4.7-Flash", mla, 47 * 576 * 2, 0, [4]int{8, 8, 8, 100}},
	} {
		g := Headers.File(c.file, 0)
		m, _ := engine.EstimateMemory(g, engine.Shape{Context: 1024, Sequences: 2, Stock: true, Rollback: 3})
		if want := 2*1024*c.token + (2*4+7)*c.state; g.StateBytes != c.state || m.KV != want {
			t.Errorf("%s: state %d, KV %d; want %d and %d", c.name, g.StateBytes, m.KV, c.state, want)
		}
		for i, gib := range []int64{8, 12, 16, 24} {
			r := engine.LayoutRequest{Geometry: g, Trained: 262144, Host: 30 << 30, Reserved: 1 << 30, ExpertBatch: layout.AutoExpertBatch,
				Sharing: engine.Sharing{OnGPU: true, OnHost: true},
				Devices: []engine.Device{{Name: "GPU", Kind: "gpu", FreeBytes: gib << 30, TotalBytes: gib << 30}},
				Shape:   engine.Shape{MicroBatch: 512, GPULayers: -1, Block: 64, Stock: true, FewOutputs: true, Rollback: 3}}
			l, err := engine.PlanLayout(r)
			t.Logf("%s, %d GiB: rollback %d, %v", c.name, gib, l.Shape.Rollback, l)
			if want := c.context[i] << 10; err != nil || want > 0 && (l.Shape.Context < want || l.Offload.Layers <= g.Layers) {
				t.Errorf("%s, %d GiB: %v, %v; want %d tokens on the GPU", c.name, gib, l, err, want)
			}
			if limit := engine.ContextLimit(r); c.context[i] > 0 && limit < 128<<10 {
				t.Errorf("%s, %d GiB: the context grows to %d tokens only", c.name, gib, limit)
			}
			single, busy := r, r
			single.Shape.Sequences, single.Shape.Context = 1, l.Shape.Context
			if one, _ := engine.PlanLayout(single); l.Offload.Layers < one.Offload.Layers {
				t.Errorf("%s, %d GiB: unused slots cost layers: %v, against %v", c.name, gib, l, one)
			}
			slots := 4
			if c.name == "Gemma-4-26B-A4B" && gib == 16 { // a fourth would move experts to the CPU
				slots = 3
			}
			busy.Traffic = layout.Traffic{Prompt: 500, Response: 500, Streams: 4}
			if many, _ := engine.PlanLayout(busy); many.Shape.Sequences < 4 && many.Offload.Layers <= g.Layers || l.Shape.Sequences < slots && c.context[i] > 0 {
				t.Errorf("%s, %d GiB: too few slots: %v, and for four streams %v", c.name, gib, l, many)
			}
			whole := r
			whole.Sharing = engine.Sharing{}
			if w, _ := engine.PlanLayout(whole); w.Offload.Layers > g.Layers && l.Slower(w) || 3*w.Offload.Layers > 4*l.Offload.Layers {
				t.Errorf("%s, %d GiB: the slots cost too many layers: %v, against %v", c.name, gib, l, w)
			}
			r.Shape.Rollback = 0
			if plain, _ := engine.PlanLayout(r); plain.Offload.Layers > l.Offload.Layers {
				t.Errorf("%s, %d GiB: rollback costs layers: %v, against %v", c.name, gib, l, plain)
			}
		}
	}
}

func TestGemma4ConfigMatchesItsGGUF(t *testing.T) {
	types := strings.Repeat(strings.Repeat(`,"sliding_attention"`, 5)+`,"full_attention"`, 10)[1:]
	m, err := calc.FromConfig([]byte(`{"text_config":{"model_type":"gemma4_text","num_hidden_layers":60,"hidden_size":5376,"num_attention_heads":32,
		"num_key_value_heads":16,"head_dim":256,"global_head_dim":512,"num_global_key_value_heads":4,"attention_k_eq_v":true,
		"sliding_window":1024,"layer_types":[` + types + `]}}`))
	if err != nil {
		t.Fatal(err)
	}
	f := gemma4(60, 5376, 16, 4, 0, 30.7, 0)
	f.Tensors = nil
	if want := calc.FromGGUF(f).Layers; !slices.Equal(m.Layers, want) {
		t.Errorf("layers %+v, want %+v", m.Layers[:6], want[:6])
	}
}

// The third card holds no layer that the fastest could, and spares an agent a reload.
func TestASplitHybridTakesAnIdleCardForItsContext(t *testing.T) {
	card := func(name string, mib int64, bandwidth, flops float64) engine.Device {
		return engine.Device{Name: name, Kind: "gpu", FreeBytes: mib << 20, TotalBytes: mib << 20, Speed: layout.Speed{Prefill: flops / 3.5, Decode: bandwidth}}
	}
	r := engine.LayoutRequest{Geometry: Headers.File(qwen35("qwen35moe", 40, 2048, 2, 4096, 32.2, 29.9), 0), Trained: 262144, Host: 30 << 30,
		Sharing: engine.Sharing{OnGPU: true},
		Devices: []engine.Device{card("4080", 15724, 600e9, 110e12), card("3060", 11653, 320e9, 35e12), card("other 3060", 11653, 320e9, 35e12)},
		Shape:   engine.Shape{MicroBatch: 512, GPULayers: -1, Block: 64, Stock: true, FewOutputs: true, Rollback: 3}}
	l, err := engine.PlanLayout(r)
	if split := l.Offload.Split; err != nil || l.Shape.Context < 128<<10 || len(split) != 3 || split[0] < 26 {
		t.Errorf("%v, with %v layers, %v; want 128k on three cards, most on the first", l, split, err)
	}
}
