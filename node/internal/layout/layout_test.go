package layout_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/node/internal/layout"
)

// modelShape holds the hyperparameters of a model whose heads have 128 values.
type modelShape struct {
	layers, embedding, heads, kvHeads, ff, vocab, trained int
	experts, window                                       int // five layers of six have the window
	tied                                                  bool
}

var modelShapes = map[string]modelShape{
	"Llama-3.1-8B":  {layers: 32, embedding: 4096, heads: 32, kvHeads: 8, ff: 14336, vocab: 128256, trained: 131072},
	"Llama-3.3-70B": {layers: 80, embedding: 8192, heads: 64, kvHeads: 8, ff: 28672, vocab: 128256, trained: 131072},
	"Qwen3-32B":     {layers: 64, embedding: 5120, heads: 64, kvHeads: 8, ff: 25600, vocab: 151936, trained: 40960},
	"Qwen3-30B-A3B": {layers: 48, embedding: 2048, heads: 32, kvHeads: 4, ff: 768, vocab: 151936, trained: 40960, experts: 128},
	"Gemma-3-27B":   {layers: 62, embedding: 5376, heads: 32, kvHeads: 16, ff: 21504, vocab: 262144, trained: 131072, window: 1024, tied: true},
}

// layoutRequest has default flags, weights of 4.85 bits (Q4_K_M), 30 GiB of host memory and
// GPUs of the given GiB.
func layoutRequest(model string, gpus ...int64) layout.LayoutRequest {
	m := modelShapes[model]
	quantised := func(weights int) int64 { return int64(weights) * 485 / 800 }
	g := layout.Geometry{Layers: m.layers, Embedding: m.embedding, FeedForward: m.ff, Vocab: m.vocab, KeyLength: 128, ValueLength: 128,
		KVHeads: slices.Repeat([]uint32{uint32(m.kvHeads)}, m.layers), InputBytes: quantised(m.vocab * m.embedding)}
	g.ExpertValues = min(m.experts, 8) * (3*m.ff + 2*m.embedding)
	g.OutputBytes, g.WeightBytes = g.InputBytes, g.InputBytes
	if !m.tied {
		g.WeightBytes += g.OutputBytes
	}
	for i := range m.layers {
		ff := quantised(3 * m.embedding * m.ff)
		l := layout.LayerGeometry{ExpertBytes: ff * int64(m.experts)}
		l.WeightBytes = quantised(2*m.embedding*128*(m.heads+m.kvHeads)) + max(ff, l.ExpertBytes)
		if i%6 < 5 {
			l.Window = m.window
		}
		g.PerLayer, g.WeightBytes = append(g.PerLayer, l), g.WeightBytes+l.WeightBytes
	}
	r := layout.LayoutRequest{Model: model, Geometry: g, Trained: m.trained, Host: 30 << 30, Reserved: 2 << 30, ExpertBatch: 2048,
		Sharing: layout.Sharing{OnGPU: true, OnHost: true},
		Shape:   layout.Shape{MicroBatch: 512, KVType: "f16", GPULayers: -1, Block: 64}}
	for i, size := range gpus {
		r.Devices = append(r.Devices, layout.Device{Name: fmt.Sprint("GPU", i), Kind: "gpu", FreeBytes: size << 30, TotalBytes: size << 30})
	}
	return r
}

// planned is a layout in short: slots × context, layers on GPUs, and what else applies.
func planned(t *testing.T, r layout.LayoutRequest) string {
	t.Helper()
	l, err := layout.PlanLayout(r)
	if err != nil {
		t.Fatal(err)
	}
	text := fmt.Sprintf("%dx%dk %d/%d", l.Shape.Sequences, l.Shape.Context>>10, l.Offload.Layers, r.Geometry.Layers+1)
	if l.Shape.KVPool > 0 {
		text += fmt.Sprintf(" pool:%dk", l.Shape.KVPool>>10)
	}
	if l.Offload.Split != nil {
		text += fmt.Sprint(" split", l.Offload.Split)
	}
	if l.Shape.CPUExperts > 0 {
		text += fmt.Sprint(" cpu-experts:", l.Shape.CPUExperts, " batch:", l.Shape.MicroBatch)
	}
	if l.Shape.CompactWindow {
		text += " compact"
	}
	return text
}

func TestAutomaticLayout(t *testing.T) {
	for _, tt := range []struct {
		model string
		gpus  []int64
		want  string
		limit int // in units of 1,024 tokens
	}{
		{"Llama-3.1-8B", []int64{8}, "4x24k 33/33 pool:24k", 128},
		{"Llama-3.1-8B", []int64{12}, "4x48k 33/33 pool:48k", 128},
		{"Llama-3.1-8B", []int64{24}, "4x128k 33/33 pool:128k", 128},
		{"Llama-3.1-8B", []int64{24, 24}, "4x128k 33/33 pool:128k split[16 17]", 128},
		{"Qwen3-32B", []int64{8}, "4x8k 23/65 pool:8k", 40},
		{"Qwen3-32B", []int64{12}, "4x8k 36/65 pool:8k", 40},
		{"Qwen3-32B", []int64{24}, "4x20k 65/65 pool:20k", 40},
		{"Qwen3-32B", []int64{24, 24}, "4x40k 65/65 pool:96k split[32 33]", 40},
		{"Qwen3-30B-A3B", []int64{8}, "4x8k 49/49 pool:8k cpu-experts:33 batch:2048", 40},
		{"Qwen3-30B-A3B", []int64{12}, "4x8k 49/49 pool:8k cpu-experts:21 batch:2048", 40},
		{"Qwen3-30B-A3B", []int64{24}, "4x40k 49/49 pool:64k", 40},
		{"Qwen3-30B-A3B", []int64{24, 24}, "4x40k 49/49 pool:128k split[24 25]", 40},
		{"Gemma-3-27B", []int64{8}, "1x8k 28/63 compact", 128},
		{"Gemma-3-27B", []int64{12}, "1x8k 44/63 compact", 128},
		{"Gemma-3-27B", []int64{24}, "4x64k 63/63 pool:64k compact", 128},
		{"Gemma-3-27B", []int64{24, 24}, "4x128k 63/63 pool:128k split[31 32] compact", 128},
	} {
		r := layoutRequest(tt.model, tt.gpus...)
		r.Shape.Stock, r.Shape.FewOutputs = true, true
		if got, limit := planned(t, r), layout.ContextLimit(r); got != tt.want || limit != tt.limit<<10 {
			t.Errorf("%s on %v GiB: %s up to %d tokens, want %s up to %dk", tt.model, tt.gpus, got, limit, tt.want, tt.limit)
		}
	}
}

func TestLayoutFollowsFlagsAndRequests(t *testing.T) {
	type request = layout.LayoutRequest
	for _, tt := range []struct {
		name, model string
		gpu         int64
		change      func(*request)
		want        string
	}{
		{"whole contexts go before layers", "Llama-3.1-8B", 12, func(r *request) { r.Shape.Context = 32768 }, "4x32k 33/33 pool:32k"},
		{"both flags hold", "Llama-3.1-8B", 12, func(r *request) { r.Shape.Context, r.Shape.Sequences = 32768, 4 }, "4x32k 17/33"},
		{"--parallel holds", "Llama-3.1-8B", 12, func(r *request) { r.Shape.Sequences = 4 }, "4x32k 33/33 pool:32k"},
		{"--ctx outranks a request", "Llama-3.1-8B", 12, func(r *request) { r.Shape.Context, r.Need = 4096, 30000 }, "4x4k 33/33"},
		{"--gpu-layers 0", "Llama-3.1-8B", 24, func(r *request) { r.Shape.GPULayers = 0 }, "4x32k 0/33 pool:32k"},
		{"--gpu-layers moves whole layers", "Qwen3-30B-A3B", 12, func(r *request) { r.Shape.GPULayers = 26 }, "4x32k 26/49 pool:32k"},
		{"--gpu-layers beyond the estimate", "Qwen3-32B", 12, func(r *request) { r.Shape.GPULayers = 99 }, "1x4k 65/65"},
		{"--kv-type", "Qwen3-32B", 24, func(r *request) { r.Shape.KVType = "q8_0" }, "4x32k 65/65 pool:32k"},
		{"a long request makes the slots share", "Llama-3.1-8B", 24, func(r *request) { r.Need = 60000 }, "4x64k 33/33 pool:128k"},
		{"then layers", "Qwen3-32B", 24, func(r *request) { r.Need = 30000 }, "4x32k 57/65 pool:32k"},
		{"but few", "Qwen3-32B", 24, func(r *request) { r.Need = 16500 }, "4x20k 64/65 pool:20k"},
		{"a need that cannot be met", "Llama-3.1-8B", 12, func(r *request) { r.Need, r.Host = 131072, 4<<30 }, "4x32k 33/33 pool:32k"},
		{"a short training context", "Llama-3.1-8B", 24, func(r *request) { r.Trained = 2048 }, "4x4k 33/33"},
		{"an engine without a pool has fewer slots", "Llama-3.1-8B", 12, func(r *request) { r.Sharing = layout.Sharing{} }, "1x32k 33/33"},
		{"or less context", "Llama-3.1-8B", 12, func(r *request) { r.Sharing, r.Shape.Sequences = layout.Sharing{}, 4 }, "4x12k 33/33"},
		{"a larger stream would switch RoPE factors", "Llama-3.1-8B", 6, func(r *request) { r.Shape.Context, r.Geometry.ShortRope = 2048, 4096 }, "4x2k 33/33 pool:2k"},
		{"minimal", "Llama-3.1-8B", 24, func(r *request) { r.Minimal = true }, "4x8k 33/33 pool:8k"},
		{"unified memory counts once", "Llama-3.1-8B", 12, func(r *request) { r.Devices[0].Kind, r.Host = "igpu", 12<<30 }, "4x20k 33/33 pool:20k"},
	} {
		r := layoutRequest(tt.model, tt.gpu)
		tt.change(&r)
		if got := planned(t, r); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestSlidingWindowEstimate(t *testing.T) {
	const row = 16 * 256 * 2
	for compact, want := range map[bool]int64{false: 62 << 30, true: 4 * (10*32768 + 52*1536) * row} {
		got, err := layout.EstimateMemory(layoutRequest("Gemma-3-27B").Geometry, layout.Shape{Context: 32768, Sequences: 4, MicroBatch: 512, CompactWindow: compact})
		if err != nil || got.KV != want {
			t.Errorf("compact %v: %d bytes, %v; want %d", compact, got.KV, err, want)
		}
	}
}

func TestLayoutRefusalNamesFlags(t *testing.T) {
	for host, want := range map[int64]string{
		14: "it fits with --parallel 2",
		8:  "it fits with --parallel 1 --ctx 16384, or with --parallel 1 --kv-type q8_0",
		4:  "smaller model",
	} {
		r := layoutRequest("Llama-3.1-8B")
		r.Shape.Context, r.Shape.Sequences, r.Host = 32768, 4, host<<30
		_, err := layout.PlanLayout(r)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "KV cache 16.0 GiB") {
			t.Errorf("%d GiB: %v; want %q", host, err, want)
		}
	}
}

// On any machine a layout stays within host memory and each GPU, and covers every need up to
// the limit.
func TestLayoutProperties(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 400 {
		gpus := make([]int64, rng.IntN(4))
		for i := range gpus {
			gpus[i] = rng.Int64N(33)
		}
		r := layoutRequest([]string{"Llama-3.1-8B", "Qwen3-32B", "Qwen3-30B-A3B", "Gemma-3-27B"}[rng.IntN(4)], gpus...)
		r.Host, r.Shape.Sequences = rng.Int64N(64<<30), rng.IntN(3)
		r.Need = rng.IntN(2) * rng.IntN(layout.ContextLimit(r)+1)
		l, err := layout.PlanLayout(r)
		if refused, ok := errors.AsType[*layout.NoMemoryError](err); ok && refused.Need.Total() > r.Host && l.Shape.Context == 4096 {
			continue
		}
		if err != nil || l.Memory.Total() > r.Host || l.Shape.Context < r.Need || l.Shape.Context > r.Trained {
			t.Fatalf("%s on %v, host %d, need %d: %v, %v", r.Model, gpus, r.Host, r.Need, l, err)
		}
		// below is the device memory of the n lowest offloaded layers.
		below := func(n int) int64 {
			s := l.Shape
			s.GPULayers = min(l.Offload.Layers, r.Geometry.Layers)
			if n == l.Offload.Layers {
				return l.Memory.Device
			}
			all, _ := layout.EstimateMemory(r.Geometry, s)
			s.GPULayers -= n
			above, _ := layout.EstimateMemory(r.Geometry, s)
			return all.Device - above.Device
		}
		placed := 0
		for i, name := range l.Offload.GPUs {
			count := l.Offload.Layers
			if l.Offload.Split != nil {
				count = l.Offload.Split[i]
			}
			d := r.Devices[slices.IndexFunc(r.Devices, func(d layout.Device) bool { return d.Name == name })]
			if takes := below(placed+count) - below(placed) + l.Memory.Compute; count == 0 || takes > d.FreeBytes {
				t.Fatalf("%s on %v: %d layers take %d bytes on %s: %v", r.Model, gpus, count, takes, name, l)
			}
			placed += count
		}
		if placed != l.Offload.Layers {
			t.Fatalf("%s on %v: split %v of %v", r.Model, gpus, l.Offload.Split, l)
		}
	}
}

func TestPlanReplica(t *testing.T) {
	for _, c := range []struct {
		model string
		gpus  []int64
		want  string
	}{
		{"Llama-3.1-8B", []int64{24, 12, 24}, "[GPU0]x4 [GPU2]x4 [GPU1]x4"},
		{"Llama-3.1-8B", []int64{24, 4}, "[GPU0]x4"},
		{"Qwen3-32B", []int64{16, 16}, "[GPU0 GPU1]x4"},
		{"Qwen3-32B", []int64{16, 16, 16, 16}, "[GPU0 GPU1]x4 [GPU2 GPU3]x4"},
		{"Qwen3-30B-A3B", []int64{24, 8}, "[GPU0]x4"},
	} {
		r := layoutRequest(c.model, c.gpus...)
		first, err := layout.PlanLayout(r)
		var taken, got []string
		for l, ok := first, err == nil; ok; l, ok = layout.PlanReplica(r, first, taken) {
			taken, got = append(taken, l.Offload.GPUs...), append(got, fmt.Sprintf("%vx%d", l.Offload.GPUs, l.Shape.Sequences))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s on %v: %v, want %s", c.model, c.gpus, got, c.want)
		}
	}
}

func TestRowSplitTakesAllGPUs(t *testing.T) {
	r := layoutRequest("Llama-3.1-8B", 24, 24, 1)
	r.AllGPUs = true
	if l, err := layout.PlanLayout(r); err != nil || !slices.Equal(l.Offload.GPUs, []string{"GPU0", "GPU1"}) {
		t.Errorf("%v, %v", l, err)
	}
}

func TestMemoryLimitCoversHostAndGPUs(t *testing.T) {
	const gib = 1 << 30
	for _, gpus := range [][]int64{nil, {4}, {24}, {8, 8}} {
		r := layoutRequest("Llama-3.1-8B", gpus...)
		for r.Limit = gib; r.Limit < 24*gib; r.Limit += gib {
			l, err := layout.PlanLayout(r)
			if r.Limit <= 5*gib {
				if err == nil || !strings.Contains(err.Error(), "--memory-limit") {
					t.Errorf("GPUs %v, limit %d: %v", gpus, r.Limit, err)
				}
			} else if err != nil || l.Memory.Total()+l.Memory.Device > r.Limit {
				t.Errorf("GPUs %v, limit %d: %+v, %v", gpus, r.Limit, l.Memory, err)
			}
		}
	}
}
