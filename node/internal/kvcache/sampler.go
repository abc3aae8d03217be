package kvcache

import (
	"slices"
	"sync"
	"sync/atomic"

	"tandem/node/engine"
)

// samplesMax bounds the samples that wait. A prefix that finds no place stays unchecked, and is
// offered again at its next use.
const samplesMax = 64

// Sampler collects the restored prompts that are to be recomputed while the node is idle: each
// one with unchecked KV, and every nth of all.
type Sampler struct {
	Next     chan Sample
	every    int64 // --kv-check
	restored atomic.Int64

	// Due is set while a check waits only for other work on this node to end.
	Due atomic.Bool

	mu    sync.Mutex
	state KVChecks
}

// Sample is a prompt to compute once more.
type Sample struct {
	Source Source
	Tenant string
	Prompt []engine.Token // not to be changed
	Exact  bool           // all of it is recomputed, and any difference in the text is reported
	Urgent bool           // there is a sign of a fault, so the cost of earlier checks does not defer it
	Helped bool           // a helper has just computed some of its layers
}

// upTo cuts the prompt one token after the KV of so many.
func (s Sample) upTo(tokens int) Sample {
	s.Prompt = s.Prompt[:min(tokens+1, len(s.Prompt))]
	return s
}

// KVChecks is what the samples showed since the start.
type KVChecks struct {
	Every             int     `json:"every"` // --kv-check
	Done              int64   `json:"done"`
	Different         int64   `json:"different"` // wrong ones, and those of Every whose greedy texts were not equal
	LargestDifference float64 `json:"largest_difference"`
	Wrong             int64   `json:"wrong"`              // whose prefix was dropped
	LargestDivergence float64 `json:"largest_divergence"` // see KVComparison
	FalseAlarms       int64   `json:"false_alarms"`       // that further comparisons did not confirm
}

func newSampler(every int) *Sampler {
	return &Sampler{every: int64(every), Next: make(chan Sample, samplesMax), state: KVChecks{Every: every}}
}

// Offer is called for each prompt of which some tokens were restored. It does not wait.
func (c *Sampler) Offer(s Sample, restored int, unchecked bool) {
	s.Exact = c.every > 0 && c.restored.Add(1)%c.every == 0
	switch {
	case restored == 0:
	case s.Exact:
		c.enqueue(s)
	case unchecked:
		c.enqueue(s.upTo(restored))
	}
}

func (c *Sampler) enabled() bool { return c.every >= 0 }

func (c *Sampler) enqueue(s Sample) {
	if s.Prompt = beforeImages(s.Prompt); len(s.Prompt) == 0 || !c.enabled() {
		return
	}
	select {
	case c.Next <- s:
	default:
	}
}

// beforeImages is the part of a prompt that can be computed without its request.
func beforeImages(prompt []engine.Token) []engine.Token {
	if i := slices.IndexFunc(prompt, engine.IsPlaceholder); i >= 0 {
		return prompt[:i]
	}
	return prompt
}

// Record counts a comparison. wrong says that its KV was dropped.
func (c *Sampler) Record(out KVComparison, passed, wrong bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state.Done++
	if !passed {
		c.state.Different++
	}
	if wrong {
		c.state.Wrong++
	}
	c.state.LargestDifference = max(c.state.LargestDifference, out.LargestDifference)
	c.state.LargestDivergence = max(c.state.LargestDivergence, out.Divergence)
}

func (c *Sampler) countFalseAlarm() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state.FalseAlarms++
}

// State returns the counts so far.
func (c *Sampler) State() KVChecks {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}
