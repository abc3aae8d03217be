package stagetest

import (
	"slices"
	"testing"

	"tandem/node/engine"
)

// RunOverlap compares stages whose two GPUs overlap on pieces of a step, which begin at cuts, with
// the whole model on one GPU.
func RunOverlap(t *testing.T, driver engine.Driver, gpus [2]string, cuts []int) {
	const step = 512
	f := newFixture(t, driver, writeShards(t, generate("llama", 6)))
	f.options.Context = 2 * step
	f.options.Batch = step
	f.options.MicroBatch = step
	f.options.GPULayers = -1
	top := func(c chain, cuts ...int) []engine.TokenLogprob {
		for i := range cuts[1:] {
			var b engine.Batch
			for pos := cuts[i]; pos < cuts[i+1]; pos++ {
				b.Add(engine.Token(pos*pos%200), pos, 0, pos == step)
			}
			check(t, c.decode(&b))
		}
		last, settings := c[len(c)-1], engine.Greedy()
		settings.TopLogprobs = 5
		sampler, err := last.NewSampler(settings, nil, nil)
		check(t, err)
		defer sampler.Close()
		out, err := last.Sample(0, sampler, step+1)
		check(t, err)
		return out.Logprob.Top
	}
	f.options.GPUs = gpus[:1]
	want := top(f.whole(), append(cuts, step, step+1)...)
	f.options.GPUs = gpus[:]
	f.options.GPUSplit = []int{1, 2}
	f.options.Overlap = true
	got := top(f.stages(2, 4), 0, step, step+1)
	if !slices.EqualFunc(got, want, func(a, b engine.TokenLogprob) bool { return a.Logprob == b.Logprob }) {
		t.Errorf("the stages give %v, and the whole model %v", got, want)
	}
}
