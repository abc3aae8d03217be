package kvcache

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"slices"
	"time"

	"tandem/kvstore/block"
	"tandem/node/engine"
)

// spotTop alternatives are compared. Wrong KV flattens the distribution, so a short list would hide
// how far the right token has fallen.
const spotTop = 256

// Tokens that are compared.
const (
	spotGenerate  = 8
	exactGenerate = 16
)

// quoteTokens follow a window in each comparison but its first.
const quoteTokens = 8

// ErrNothingToCheck says that the blocks of a sample are gone, were checked meanwhile, or wait until
// the prefix has grown.
var ErrNothingToCheck = errors.New("no unchecked KV is cached")

// Source is where the cached KV of a model is: a *Model, or the stages of a pipeline.
type Source interface {
	// Peek opens the blocks of a prompt. It returns how many tokens they hold, and how many of
	// those need no check.
	Peek(tenant string, prompt []engine.Token) (blocks engine.CheckpointStream, cached, checked int)
	// Confirm records that the cached part of a prompt has passed its check.
	Confirm(tenant string, prompt []engine.Token)
}

// SpotCheck compares the cached KV of a sample with recomputed KV, in a few windows. It stores
// nothing, and gives way to any request.
type SpotCheck struct {
	Sample
	// Comparisons counts those that have ended, which no interruption undoes.
	Comparisons int

	cache     *Cache
	engine    *engine.Engine
	displaced []engine.Request

	plan     windowPlan
	current  window         // zero: the next one is to be chosen
	evidence []KVComparison // of current, until it has a verdict
	worst    KVComparison
}

// NewSpotCheck prepares the check of a sample of the named model.
func (k *Cache) NewSpotCheck(model string, s Sample) *SpotCheck {
	c := &SpotCheck{Sample: s, cache: k}
	c.plan = windowPlan{lookup: c.lookup, length: len(s.Prompt), urgent: s.Urgent,
		costs: &k.costs, names: k.Key.Chain(k.Key.Root(block.Fingerprint{}, "spot checks\x00"+model+"\x00"+s.Tenant), s.Prompt, windowTokens)}
	return c
}

// Run returns the worst comparison; one that Fails is a confirmed alarm. Otherwise the
// sample's KV is trusted from now on. After an interruption, another call continues the check.
func (c *SpotCheck) Run(ctx context.Context, e *engine.Engine) (KVComparison, error) {
	c.engine = e
	for c.chooseWindow() {
		began := time.Now()
		out, err := c.judge(ctx)
		if err != nil || c.Fails(out) {
			return out, err
		}
		if out.Divergence >= c.worst.Divergence {
			c.worst = out
		}
		c.plan.pass(window{c.current.from, out.RestoredTokens}, time.Since(began))
		c.current = window{}
	}
	if len(c.plan.passed) == 0 {
		return KVComparison{}, ErrNothingToCheck
	}
	for _, end := range c.plan.finish() {
		c.Source.Confirm(c.Tenant, c.upTo(end).Prompt)
	}
	return c.worst, nil
}

// Fails reports whether a comparison of Run differs by more than rounding explains.
func (c *SpotCheck) Fails(out KVComparison) bool {
	return out.Divergence > divergenceMax(c.engine.Info().KVType)
}

// chooseWindow sets c.current, and reports whether there is any left.
func (c *SpotCheck) chooseWindow() bool {
	switch {
	case c.current != window{}:
	case !c.Exact:
		c.current = c.plan.next(c.engine.Stats().TokenTime)
	case len(c.plan.passed) == 0:
		c.current = window{0, len(c.Prompt) - 1}
	}
	return c.current != window{}
}

// judge compares the current window until it has a verdict, and returns the comparison that stands for it.
func (c *SpotCheck) judge(ctx context.Context) (KVComparison, error) {
	for {
		out, err := c.compare(ctx, c.current, c.continuation())
		if err != nil {
			return KVComparison{}, err
		}
		c.evidence = append(c.evidence, out)
		out, decided := verdict(c.evidence, divergenceMax(c.engine.Info().KVType))
		if !decided {
			continue
		}
		if i := slices.IndexFunc(c.evidence, c.Fails); i >= 0 && !c.Fails(out) {
			c.cache.env.Log.Info("a spot check raised an alarm that further comparisons did not confirm; the prefix stays", "alarm", c.evidence[i].Divergence, "retry", out.Divergence)
			c.cache.Sampler.countFalseAlarm()
		}
		c.evidence = nil
		return out, nil
	}
}

// continuation is what follows the current window in its next comparison: first the prompt's own token,
// then a quotation from the window, another one each time. A model continues a quotation by attending
// to its source, which is the KV in question.
func (c *SpotCheck) continuation() []engine.Token {
	w := c.current
	if len(c.evidence) == 0 {
		return c.Prompt[w.to:][:1]
	}
	start := w.from + (w.to-w.from)*len(c.evidence)/comparisonsMax
	room := c.engine.Info().Context - w.to - spotGenerate
	return c.Prompt[start:][:max(1, min(quoteTokens, room, w.to-start))]
}

// compare continues the prompt after a window with some tokens, once with the window recomputed and
// once with it restored.
func (c *SpotCheck) compare(ctx context.Context, w window, after []engine.Token) (KVComparison, error) {
	r := engine.Request{Salt: CompareLabel + " " + rand.Text(), Tokens: slices.Concat(c.Prompt[:w.to], after), MaxTokens: spotGenerate}
	if c.Exact {
		r.MaxTokens = exactGenerate
	}
	cold, _, err := c.probe(ctx, r, c.Tenant, w.from+1)
	if err != nil {
		return KVComparison{}, err
	}
	restored, result, err := c.probe(ctx, r, c.Tenant, w.to+1)
	out := compareOutputs(cold, restored)
	switch {
	case errors.Is(err, engine.ErrNotFinite):
		out.Divergence = differenceMax
	case err != nil:
		return KVComparison{}, err
	case result.RestoredTokens <= w.from:
		return KVComparison{}, ErrNothingToCheck
	}
	c.Comparisons++
	out.PromptTokens, out.RestoredTokens = len(r.Tokens), result.RestoredTokens
	return out, nil
}

// Failed describes a confirmed alarm. The fault may lie between two windows, so blocks names the start
// of all that was unchecked, in each format of m. prompt ends with the window that has failed.
func (c *SpotCheck) Failed(m *Model) (blocks []block.ID, prompt []engine.Token) {
	index := min(c.plan.unchecked.from/m.BlockTokens, c.current.to/m.BlockTokens-1) // a checkpoint follows the last full block
	return m.blocksAt(c.Tenant, c.Prompt, max(index, 0)), c.upTo(c.current.to).Prompt
}

// lookup is Source.Peek for the KV up to a position.
func (c *SpotCheck) lookup(most int) (cached, checked int) {
	most = min(most, len(c.Prompt)-1)
	blocks, cached, checked := c.Source.Peek(c.Tenant, c.Prompt[:most+1])
	defer blocks.Close()
	if cached > most { // the last token is always computed
		cached = most - most%blocks.Size()
	}
	return cached, min(checked, cached)
}

// probe runs a request that restores what a tenant has cached of its first tokens.
func (c *SpotCheck) probe(ctx context.Context, r engine.Request, tenant string, first int) ([]engine.Output, engine.Result, error) {
	blocks, _, _ := c.Source.Peek(tenant, r.Tokens[:first])
	r.Blocks = readOnly{blocks, first - 1}
	r.Background, r.Probe = true, true
	seq, err := c.engine.Submit(ctx, compared(r, spotTop))
	if err != nil {
		return nil, engine.Result{}, err
	}
	out, err := ReadOutputs(ctx, seq)
	c.displaced = append(c.displaced, seq.Displaced()...)
	return out, seq.Result(), err
}

// PutBack returns the idle conversations that Run has displaced to their slots.
func (c *SpotCheck) PutBack(ctx context.Context) {
	for _, r := range c.displaced {
		r.Tokens = beforeImages(r.Tokens)
		r.Keep, r.MaxTokens = true, 1
		if len(r.Tokens) > 0 && ctx.Err() == nil {
			_, _, _ = c.probe(ctx, r, r.Salt, len(r.Tokens)) // otherwise its next turn restores it
		}
	}
	c.displaced = nil
}

// readOnly are blocks that restore at most so many tokens, store nothing and count as no hit.
type readOnly struct {
	engine.CheckpointStream
	most int
}

func (readOnly) Restored(int) int                         { return 0 }
func (readOnly) Room([]engine.Token, int, int) []byte     { return nil }
func (readOnly) SaveState(c engine.Checkpoint, _ int) int { return len(c.State) }

func (r readOnly) Checkpoint(most int) (pos, shared int) {
	return r.CheckpointStream.Checkpoint(min(most, r.most))
}

// divergence is the mean difference between the log-probabilities of a and b, weighted by the
// probabilities of a. Rounding moves unlikely tokens most, and they hardly count.
func divergence(a, b *engine.Logprob) float64 {
	differences := differences(a, b)
	if differences == nil {
		return differenceMax
	}
	var sum, weights float64
	for i, d := range differences {
		weight := math.Exp(float64(a.Top[i].Logprob))
		sum += weight * d
		weights += weight
	}
	if mean := sum / weights; !math.IsNaN(mean) {
		return mean
	}
	return differenceMax
}
