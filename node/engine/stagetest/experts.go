package stagetest

import (
	"fmt"
	"math"
	"os"
	"strings"
	"testing"

	"tandem/node/engine"
)

// mixtures are architectures with experts, each with another router.
var mixtures = []string{"qwen3moe", "qwen35moe", "gpt-oss", "glm4moe"}

// These suit the layer patterns of all mixtures.
const mixtureLayers, mixtureCut = 8, 4

func onGPU(t *testing.T, driver engine.Driver, arch string) *fixture {
	needGPU(t, driver)
	f := newFixture(t, driver, writeShards(t, generate(arch, mixtureLayers)))
	f.options.GPULayers = -1
	return f
}

// extend decodes further tokens of the first sequence, which has so many, and samples after the last.
func (f *fixture) extend(c chain, length, tokens int) engine.Output {
	var b engine.Batch
	for i := range tokens {
		b.Add(engine.Token((length+i)*37%200), length+i, 0, i == tokens-1)
	}
	check(f, c.decode(&b))
	out, err := sample(c[len(c)-1], tokens-1)
	check(f, err)
	return out
}

// RunExpertCache tests stages whose experts are on the CPU, with a cache on the GPU that is too small for all.
func RunExpertCache(t *testing.T, driver engine.Driver) {
	for _, arch := range mixtures {
		t.Run(arch, func(t *testing.T) {
			f := onGPU(t, driver, arch)
			f.options.Batch, f.options.MicroBatch = 64, 64
			whole := f.whole()
			f.options.CPUExperts = mixtureCut
			f.options.ExpertCacheBytes = 128 << 10
			if arch == "qwen35moe" { // its experts are not quantized
				f.options.ExpertCacheBytes = 1 << 20
			}
			stages := f.stages(mixtureCut)
			length := 0
			// A small batch fills the cache. A large one reads from it what is there, and the rest from the host.
			for _, tokens := range []int{50, 1, 1, 5, 1, 40, 1, 1} {
				got, want := f.extend(stages, length, tokens), f.extend(whole, length, tokens)
				if difference := math.Abs(float64(got.Logprob.Top[0].Logprob - want.Logprob.Top[0].Logprob)); !(difference <= gpuTolerance) {
					t.Errorf("%d tokens after %d: log-probabilities differ by %.2g", tokens, length, difference)
				}
				length += tokens
			}
		})
	}
}

// RunKernelCount compares the kernels that two stages launch with those of the whole model. It needs the fake
// runtime of tools/engine/with-backend.sh, which counts them.
func RunKernelCount(t *testing.T, driver engine.Driver) {
	// A rewritten slice selects the output rows of its last layer, in two kernels, which also splits a fused one.
	const atTheCut = 3
	log := os.Getenv("FAKE_HIP_LOG")
	if log == "" || os.Getenv("GGML_CUDA_DISABLE_GRAPHS") == "" { // a replayed graph launches nothing
		t.Skip("FAKE_HIP_LOG and GGML_CUDA_DISABLE_GRAPHS are not both set")
	}
	for _, arch := range mixtures {
		t.Run(arch, func(t *testing.T) {
			f := onGPU(t, driver, arch)
			whole, stages := f.whole(), f.stages(mixtureCut)
			length := 0
			for _, tokens := range []int{16, 1} {
				count := func(c chain) int {
					before := launched(t, log)
					f.extend(c, length, tokens)
					return launched(t, log) - before
				}
				got, want := count(stages), count(whole)
				if t.Logf("%d tokens: the stages launch %d kernels, the whole model %d", tokens, got, want); want == 0 || got > want+atTheCut {
					t.Errorf("allowed are %d more", atTheCut)
				}
				length += tokens
			}
		})
	}
}

// launched adds up the kernels in a log of the fake runtime.
func launched(t *testing.T, log string) (sum int) {
	text, err := os.ReadFile(log)
	check(t, err)
	for line := range strings.Lines(string(text)) {
		var pid, card, nodes, kernels int
		if _, err := fmt.Sscanf(line, "%d graph %d %d nodes %d kernels", &pid, &card, &nodes, &kernels); err == nil {
			sum += kernels
		}
	}
	return sum
}
