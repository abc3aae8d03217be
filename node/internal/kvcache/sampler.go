package kvcache

import (
	"math"
	"sync/atomic"

	"tandem/node/engine"
)

// Sampler takes samples of the requests whose prompts were restored: every nth one
// is computed once more, cold, when its model is idle. It is the answer to "would we
// notice?" on a real machine with real prompts.
type Sampler struct {
	Every    int64 // n; 0: no samples are taken
	restored atomic.Int64
	Next     chan Sample // one slot: what comes while it is taken is not checked

	done, different atomic.Int64
	largest         atomic.Uint64 // bits of the largest difference
}

// Sample is a prompt to compute once more.
type Sample struct {
	Model  string
	Tenant string
	Prompt []engine.Token // not to be changed
}

// KVChecks is what the samples showed since the start.
type KVChecks struct {
	Every             int     `json:"every"` // --kv-check
	Done              int64   `json:"done"`
	Different         int64   `json:"different"` // whose greedy texts were not equal
	LargestDifference float64 `json:"largest_difference"`
}

func newSampler(every int) *Sampler {
	return &Sampler{Every: int64(every), Next: make(chan Sample, 1)}
}

// offer is called for each restored prompt, by engines: it must not wait.
func (c *Sampler) offer(s Sample) {
	if c.Every == 0 || c.restored.Add(1)%c.Every != 0 {
		return
	}
	select {
	case c.Next <- s:
	default:
	}
}

// Record counts a comparison.
func (c *Sampler) Record(out KVComparison) {
	c.done.Add(1)
	if !out.EqualText {
		c.different.Add(1)
	}
	// Only the goroutine of check writes.
	if out.LargestDifference > math.Float64frombits(c.largest.Load()) {
		c.largest.Store(math.Float64bits(out.LargestDifference))
	}
}

func (c *Sampler) State() KVChecks {
	return KVChecks{Every: int(c.Every), Done: c.done.Load(), Different: c.different.Load(), LargestDifference: math.Float64frombits(c.largest.Load())}
}
