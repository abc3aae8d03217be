package llama

import (
	"bytes"
	"encoding/binary"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// gpuTolerance is how far log-probabilities of a GPU may be from those of a CPU that
// rounds nothing but sums.
const gpuTolerance = 0.05

// TestGPU compares a GPU with the CPU. TANDEM_TEST_GPU is the folder of ggml's backends;
// they stay loaded, so no other test may run in the same process.
func TestGPU(t *testing.T) {
	dir := os.Getenv("TANDEM_TEST_GPU")
	if dir == "" {
		t.Skip("`make test-gpu` runs it")
	}
	LoadBackends(dir)
	i := slices.IndexFunc(Devices(), func(d engine.Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" })
	if i < 0 {
		t.Fatalf("no GPU among %+v", Devices())
	}
	t.Logf("device %+v", Devices()[i])
	for name, kv := range map[string]string{"llama": "f16", "q and k norm": "q8_0"} {
		t.Run(name+"/"+kv, func(t *testing.T) {
			w, o := movable()[name](kv)
			cpu := loadWriter(t, w, o)
			o.GPULayers = -1
			gpu := loadWriter(t, w, o)
			sameAnswers(t, cpu, gpu, strings.Repeat("the end and the beginning of all ", 10), 12, gpuTolerance)
			restored(t, gpu, []int{7, 65}, 8)
		})
	}
	t.Run("compact window", func(t *testing.T) {
		g := gguftest.Gemma3()
		g.Type, g.HeadDim, g.KVHeads = gguf.F32, 16, 2 // as in the Llama, whose shaders are compiled
		compactRestore(t, loadWriter(t, g.Writer(), Options{Sequences: 3, Batch: 64, CompactWindow: true, GPULayers: 2}))
	})
	t.Run("CPU experts and an adapter", func(t *testing.T) {
		g := gguftest.Llama()
		o := Options{Adapters: []Adapter{{Path: writeModel(t, lora(g, "attn_"))}}}
		cpu := loadWriter(t, mixture(g), o)
		// A longer prompt would run the experts on the GPU, which takes minutes in software.
		o.GPULayers, o.CPUExperts = -1, -1
		sameAnswers(t, cpu, loadWriter(t, mixture(g), o), "the end", 4, gpuTolerance)
	})
	t.Run("no flash attention", func(t *testing.T) {
		g := gguftest.Llama()
		g.HeadDim = 20
		gpu := loadWriter(t, g.Writer(), Options{GPULayers: -1, Sequences: 4})
		if len(gpu.info.Warnings) != 1 {
			t.Errorf("warnings: %q, want one", gpu.info.Warnings)
		}
		sameAnswers(t, loadWriter(t, g.Writer(), Options{}), gpu, "the end", 4, gpuTolerance)
	})
	t.Run("real", func(t *testing.T) {
		if os.Getenv("TANDEM_TEST_MODEL") == "" {
			t.Skip("TANDEM_TEST_MODEL names no model; SmolLM2 takes some eight minutes on Mesa's software Vulkan")
		}
		// With quantised weights the CPU rounds the other factor to 8 bits, too. SmolLM2 in
		// Q4_1 is 0.25 off by that, and 0.006 on Mesa's software Vulkan. So a GPU is
		// compared with a CPU that has the same weights as 32-bit numbers.
		path := realModel(t)
		cpu := loadFile(t, Options{Context: 512, Sequences: 4, Path: unpacked(t, path)})
		gpu := loadFile(t, Options{Context: 512, Sequences: 4, Path: path, GPULayers: -1})
		sameAnswers(t, cpu, gpu, question, 24, gpuTolerance)
		restored(t, gpu, []int{64, 65, 130}, 64)
	})
}

// sameAnswers lets a GPU continue a text as the CPU did, from the prompt and once more
// from rows that the CPU has computed, and compares the probabilities of each choice.
func sameAnswers(t *testing.T, cpu, gpu *model, text string, n int, tolerance float64) {
	t.Helper()
	prompt := tokenize(t, cpu, text)
	last := len(prompt) - 1
	cpu.Remove(0, 0)
	cold := newStream(t, cpu, 0, telling(), prompt, nil)
	cold.prefill(prompt)
	want := cold.follow(n, nil)
	if err := gpu.Import(0, 0, inBlocks(t, cpu, 0, last, 8)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"rows of the CPU", "computed"} {
		s := newStream(t, gpu, 0, telling(), prompt, nil)
		if name == "computed" {
			gpu.Remove(0, 0)
			s.prefill(prompt[:last])
		}
		s.pos = last
		s.prefill(prompt[last:])
		got := s.follow(n, cold.tokens)
		worst := 0.0
		for i := range got {
			worst = max(worst, math.Abs(float64(got[i]-want[i])))
		}
		t.Logf("%s: %q, CPU %q; log-probabilities are up to %.2g off", name, s.text, cold.text, worst)
		if worst > tolerance {
			t.Errorf("%s: log-probabilities are up to %g off, more than %g", name, worst, tolerance)
		}
	}
	gpu.Remove(0, 0)
}

// follow draws n tokens and tells the log-probability of each choice. It goes on with
// the given tokens, or with its own if there are none.
func (s *stream) follow(n int, tokens []engine.Token) []float32 {
	s.t.Helper()
	var out []float32
	for i := range n {
		o := s.sample()
		out = append(out, o.Logprob.Logprob)
		next := o.Token
		if tokens != nil {
			next = tokens[i]
		}
		s.prefill([]engine.Token{next})
	}
	return out
}

// unpacked copies a model with its weights as 32-bit numbers.
func unpacked(t *testing.T, path string) string {
	t.Helper()
	f, err := gguf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	name := f.Tensors[0].Name
	head := bytes.Index(data, append(binary.LittleEndian.AppendUint64(nil, uint64(len(name))), name...))
	out, offset := bytes.Clone(data[:head]), int64(0)
	for _, tensor := range f.Tensors {
		out = binary.LittleEndian.AppendUint64(out, uint64(len(tensor.Name)))
		out = append(out, tensor.Name...)
		out = binary.LittleEndian.AppendUint32(out, uint32(len(tensor.Shape)))
		for _, n := range tensor.Shape {
			out = binary.LittleEndian.AppendUint64(out, n)
		}
		out = binary.LittleEndian.AppendUint32(out, uint32(gguf.F32))
		out = binary.LittleEndian.AppendUint64(out, uint64(offset))
		offset = padded(offset+4*tensor.Elements(), f.Alignment)
	}
	out = append(out, make([]byte, padded(int64(len(out)), f.Alignment)-int64(len(out)))...)
	start := int64(len(out))
	out = slices.Grow(out, int(offset))
	for _, tensor := range f.Tensors {
		from := f.DataOffset + tensor.Offset
		out = appendUnpacked(t, out, tensor.Type, data[from:from+tensor.Bytes])
		out = append(out, make([]byte, padded(int64(len(out))-start, f.Alignment)-int64(len(out))+start)...)
	}
	copied := filepath.Join(t.TempDir(), "unpacked.gguf")
	if err := os.WriteFile(copied, out, 0o600); err != nil {
		t.Fatal(err)
	}
	return copied
}

func padded(n, alignment int64) int64 { return (n + alignment - 1) / alignment * alignment }

// appendUnpacked appends weights as 32-bit numbers: a block of Q4_1 has a step, a least
// value and 32 numbers of 4 bits, one of Q8_0 a step and 32 numbers of 8 bits.
func appendUnpacked(t *testing.T, out []byte, kind gguf.TensorType, data []byte) []byte {
	t.Helper()
	put := func(v float32) { out = binary.LittleEndian.AppendUint32(out, math.Float32bits(v)) }
	half := func(b []byte) float32 { return fromHalf(binary.LittleEndian.Uint16(b)) }
	switch kind {
	case gguf.F32:
		return append(out, data...)
	case gguf.Q4_1:
		for block := range slices.Chunk(data, 20) {
			step, least := half(block), half(block[2:])
			for i := range 32 {
				put(float32(block[4+i%16]>>(i/16*4)&15)*step + least)
			}
		}
	case gguf.Q8_0:
		for block := range slices.Chunk(data, 34) {
			for _, b := range block[2:] {
				put(float32(int8(b)) * half(block))
			}
		}
	default:
		t.Skipf("weights of the type %v are not unpacked here", kind)
	}
	return out
}

// fromHalf is the value of a 16-bit number.
func fromHalf(h uint16) float32 {
	sign, exponent, fraction := float64(1-2*int(h>>15)), int(h>>10&31), float64(h&1023)
	if exponent == 0 {
		return float32(sign * math.Ldexp(fraction, -24))
	}
	return float32(sign * math.Ldexp(1024+fraction, exponent-25))
}
