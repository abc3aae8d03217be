package kvcache

import (
	"context"
	"crypto/rand"
	"errors"
	"math"

	"tandem/node/engine"
)

// DivergenceMax separates rounding from wrong KV. tools/e2e/spot_checks.py measures both sides.
const DivergenceMax = 1.5

// spotTop alternatives are compared. Wrong KV flattens the distribution, so a short list would hide
// how far the right token has fallen.
const spotTop = 256

// Tokens that are compared.
const (
	spotGenerate  = 8
	exactGenerate = 16
)

// ErrNothingToCheck says that the blocks of a sample are gone, or were checked meanwhile.
var ErrNothingToCheck = errors.New("no unchecked KV is cached")

// Source is where the cached KV of a model is: a *Model, or the stages of a pipeline.
type Source interface {
	// Peek opens the blocks of a prompt. It returns how many tokens they hold, and how many of
	// those need no check.
	Peek(tenant string, prompt []engine.Token) (blocks engine.CheckpointStream, cached, checked int)
	// Confirm records that the cached part of a prompt has passed its check.
	Confirm(tenant string, prompt []engine.Token)
}

// SpotCheck compares the cached KV of a sample with recomputed KV. It stores nothing, and gives
// way to any request.
type SpotCheck struct {
	Sample
	Engine *engine.Engine

	displaced []engine.Request
}

// Run checks parts of about so many tokens each, from the first unchecked one on, and returns the
// worst. A part that has passed stays checked if a later one is interrupted.
func (c *SpotCheck) Run(ctx context.Context, tokens, parts int) (KVComparison, error) {
	worst, err := c.runPart(ctx, tokens)
	for ; parts > 1 && err == nil && worst.Divergence <= DivergenceMax; parts-- {
		var next KVComparison
		if next, err = c.runPart(ctx, tokens); errors.Is(err, ErrNothingToCheck) {
			return worst, nil
		}
		if next.Divergence > worst.Divergence {
			worst = next
		}
	}
	return worst, err
}

func (c *SpotCheck) runPart(ctx context.Context, tokens int) (KVComparison, error) {
	from, prompt, generate := 0, c.Prompt, exactGenerate
	if !c.Exact {
		from, prompt = c.window(tokens)
		generate = spotGenerate
	}
	if prompt == nil {
		return KVComparison{}, ErrNothingToCheck
	}
	r := engine.Request{Salt: CompareLabel + " " + rand.Text(), Tokens: prompt, MaxTokens: generate}
	cold, _, err := c.probe(ctx, r, c.Tenant, from+1)
	if err != nil {
		return KVComparison{}, err
	}
	restored, result, err := c.probe(ctx, r, c.Tenant, len(prompt))
	out := compareOutputs(cold, restored)
	switch {
	case errors.Is(err, engine.ErrNotFinite):
		out.Divergence = differenceMax
	case err != nil:
		return KVComparison{}, err
	case result.RestoredTokens <= from:
		return KVComparison{}, ErrNothingToCheck
	}
	out.PromptTokens, out.RestoredTokens = len(prompt), result.RestoredTokens
	if out.Divergence <= DivergenceMax {
		c.Source.Confirm(c.Tenant, prompt[:result.RestoredTokens+1])
	}
	return out, nil
}

// window returns the position at which recomputing starts, and the prompt up to one token after
// the KV that is to be checked; nil if there is none. Both are positions at which the model can resume.
func (c *SpotCheck) window(tokens int) (from int, prompt []engine.Token) {
	last, checked := c.lookup(len(c.Prompt))
	if checked >= last {
		return 0, nil
	}
	for from = last; checked < from; {
		from, checked = c.lookup(checked)
	}
	for ; from+tokens < last; tokens *= 2 {
		if to, checked := c.lookup(from + tokens); to > max(from, checked) {
			return from, c.Prompt[:to+1]
		}
	}
	return from, c.Prompt[:last+1]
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
	seq, err := c.Engine.Submit(ctx, compared(r, spotTop))
	if err != nil {
		return nil, engine.Result{}, err
	}
	out, err := readOutputs(ctx, seq)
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
