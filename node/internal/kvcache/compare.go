package kvcache

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/internal/trial"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
)

// KVComparison is what came of computing a prompt cold and from kept blocks.
type KVComparison struct {
	Model             string  `json:"model"`
	PromptTokens      int     `json:"prompt_tokens"`
	RestoredTokens    int     `json:"restored_tokens"`
	Positions         int     `json:"positions"`             // whose log-probabilities were compared
	LargestDifference float64 `json:"largest_difference"`    // of a log-probability, natural logarithm
	DifferentAt       int     `json:"different_at"`          // first position with another token; -1: there is none
	EqualText         bool    `json:"equal_text"`            // token for token, greedy
	ColdText          string  `json:"cold_text"`             // that followed the computed prompt
	RestoredText      string  `json:"restored_text"`         // that followed the restored one
	Margin            float64 `json:"margin,omitempty"`      // by which the cold token led where the texts part
	ColdSeconds       float64 `json:"cold_seconds"`          // to the first token
	RestoredSeconds   float64 `json:"restored_seconds"`      // to the first token
	BlockTokens       int     `json:"block_tokens,omitzero"` // of the model's blocks

	// Divergence is the mean difference of log-probabilities, weighted by probability, at the worst position.
	Divergence float64 `json:"divergence"`
}

const (
	// CompareLabel names the requests of a comparison; they count for no statistics
	// of what blocks spared.
	CompareLabel = "verify-kv"

	compareTokens = 1024 // of the prompt, unless the client says how many
	compareTop    = 20   // alternatives of each

	flushTime = 30 * time.Second
	// differenceMax stands for a difference that is no number.
	differenceMax = 1e9
)

// Comparison is one comparison under way.
type Comparison struct {
	Engine   *engine.Engine
	Model    *Model
	Prompt   []engine.Token
	Generate int
}

// MakePrompt makes up a prompt of n tokens; 0: as many as are usual and fit.
func (c *Comparison) MakePrompt(n int) error {
	most := c.Engine.Info().Context - c.Generate
	if n == 0 {
		n = min(compareTokens, most)
	}
	if n > most {
		return contract.BadRequest("tokens", "tokens: %d and %d that follow do not fit into the context of %d; allowed: up to %d", n, c.Generate, c.Engine.Info().Context, most)
	}
	if n <= c.Model.BlockTokens {
		return contract.BadRequest("tokens", "tokens: %d is not more than the %d of one block, so nothing would be restored; allowed: %d to %d", n, c.Model.BlockTokens, c.Model.BlockTokens+1, most)
	}
	var err error
	c.Prompt, err = SyntheticTokens(c.Engine.Vocab(), n)
	return err
}

// madeUpText is a paragraph that nobody has sent before.
func madeUpText() string {
	people := []string{"the rider", "a sailor", "the baker", "our neighbour", "a teacher", "the engineer"}
	deeds := []string{"counted", "repaired", "carried home", "painted", "sold", "forgot"}
	things := []string{"wheels", "lamps", "letters", "apples", "maps", "bells"}
	var b strings.Builder
	for range 24 {
		fmt.Fprintf(&b, "On day %d %s %s %d %s. ", mathrand.IntN(10_000), people[mathrand.IntN(len(people))], deeds[mathrand.IntN(len(deeds))],
			mathrand.IntN(1000), things[mathrand.IntN(len(things))])
	}
	return b.String()
}

// Run computes the prompt twice: the first time makes the blocks for the second. Nobody else can
// find them, and they are evicted afterwards. Salts of their own keep resident rows out of both.
func (c *Comparison) Run(ctx context.Context) (KVComparison, error) {
	tenant := CompareLabel + " " + rand.Text()
	defer c.Evict(tenant)
	filled := c.Blocks(tenant)
	cold, first, err := c.outputs(ctx, engine.Request{NoReuse: true, Salt: CompareLabel + " " + rand.Text(), Blocks: filled})
	if err != nil {
		return KVComparison{}, err
	}
	select {
	case <-filled.Done(): // the export may lag behind
	case <-ctx.Done():
	}
	if err := c.Flush(ctx); err != nil {
		return KVComparison{}, err
	}
	blocks := c.Blocks(tenant)
	held, _ := blocks.Cached()
	restored, second, err := c.outputs(ctx, engine.Request{Salt: CompareLabel + " " + rand.Text(), Blocks: blocks, AlwaysRestore: true})
	if err != nil {
		return KVComparison{}, err
	}
	if second.RestoredTokens == 0 {
		return KVComparison{}, notRestored(held)
	}
	out := compareOutputs(cold, restored)
	out.PromptTokens, out.RestoredTokens = len(c.Prompt), second.RestoredTokens
	out.ColdText, out.RestoredText = outputText(cold), outputText(restored)
	out.ColdSeconds, out.RestoredSeconds = (first.Queue + first.Prefill).Seconds(), (second.Queue + second.Prefill).Seconds()
	return out, nil
}

// notRestored says why there was nothing to compare.
func notRestored(held int) error {
	why := fmt.Sprintf("the engine could not use the %d cached tokens; increase tokens, and look for KV errors in the node's log", held)
	if held == 0 {
		why = "its blocks did not fit in the prefix cache, or were evicted; give the node more --kv-ram"
	}
	return &contract.Error{Status: http.StatusConflict, Type: "invalid_request_error", Code: "not_restored", Param: "tokens",
		Message: "nothing was restored, so there is nothing to compare: " + why}
}

// Blocks opens the blocks of the prompt.
func (c *Comparison) Blocks(tenant string) comparedBlocks {
	return comparedBlocks{c.Model.open(tenant, c.Prompt, c.Model.cache.env.Go)}
}

// comparedBlocks are blocks of a comparison: they spared nobody anything.
type comparedBlocks struct{ *Sequence }

// Restored implements engine.Blocks.
func (comparedBlocks) Restored(int) int { return 0 }

// Resumable implements engine.Resumer: a comparison restores only once.
func (comparedBlocks) Resumable(int) bool { return false }

// outputs runs one sequence to its end.
func (c *Comparison) outputs(ctx context.Context, r engine.Request) ([]engine.Output, engine.Result, error) {
	r.Tokens, r.MaxTokens = c.Prompt, c.Generate
	seq, err := c.Engine.Submit(ctx, compared(r, compareTop))
	if err != nil {
		return nil, engine.Result{}, err
	}
	out, err := ReadOutputs(ctx, seq)
	if err != nil {
		return nil, engine.Result{}, rpc.EngineFailure(ctx, err)
	}
	return out, seq.Result(), nil
}

// compared gives a request the sampling that compareOutputs needs.
func compared(r engine.Request, top int) engine.Request {
	r.Label, r.NoDrafts = CompareLabel, true
	r.Sampling = engine.Greedy()
	r.Sampling.TopLogprobs, r.Sampling.IgnoreEOS = top, true
	return r
}

// Compared gives a request the sampling that Differ needs.
func Compared(r engine.Request) engine.Request { return compared(r, spotTop) }

// Differ reports whether two layouts of a model continued the same prompts more differently than rounding
// explains. Rounding can move one unlucky position far, while a wrong result moves most.
func Differ(want, got [][]engine.Output, kvType string) bool {
	var all []float64
	for i := range want {
		all = append(all, compareOutputs(want[i], got[i]).Divergence)
	}
	slices.Sort(all)
	limit := divergenceMax(kvType)
	return all[len(all)/2] > limit/2 || all[len(all)-1] > 2*limit
}

// ReadOutputs reads a sequence to its end.
func ReadOutputs(ctx context.Context, seq *engine.Sequence) (out []engine.Output, _ error) {
	for {
		o, err := seq.Next(ctx)
		switch {
		case errors.Is(err, io.EOF):
			return out, nil
		case err != nil:
			return nil, err
		}
		out = append(out, o)
	}
}

// Flush waits until the blocks of the first run can be found.
func (c *Comparison) Flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	return c.Model.cache.Store.Flush(ctx)
}

// Evict deletes what the comparison left in the tiers, whatever has become of it.
func (c *Comparison) Evict(tenant string) {
	root := c.Model.cache.Key.Root(c.Model.Fingerprint, tenant)
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	if err := c.Flush(ctx); err != nil {
		c.Model.cache.env.Log.Warn("cannot evict the KV blocks of a comparison", "error", err)
	}
	_, _ = c.Model.cache.Store.Evict(ctx, root) // nothing was kept, or it goes when room is needed
}

// compareOutputs compares what followed, up to the first token that differs: after it
// the two texts go on from different prompts.
func compareOutputs(cold, restored []engine.Output) KVComparison {
	out := KVComparison{DifferentAt: -1, EqualText: len(cold) == len(restored)}
	for i := range min(len(cold), len(restored)) {
		a, b := cold[i], restored[i]
		out.Positions++
		out.LargestDifference = max(out.LargestDifference, difference(a.Logprob, b.Logprob), difference(b.Logprob, a.Logprob))
		out.Divergence = max(out.Divergence, divergence(a.Logprob, b.Logprob), divergence(b.Logprob, a.Logprob))
		if a.Token != b.Token {
			out.EqualText, out.DifferentAt, out.Margin = false, i, margin(a)
			break
		}
	}
	return out
}

// difference is the largest of differences among the likeliest tokens.
func difference(a, b *engine.Logprob) float64 {
	if all := differences(a, b); all != nil {
		return slices.Max(all[:min(len(all), compareTop)])
	}
	return differenceMax
}

// differences are those between the tokens that a lists and what b says of them; nil if either lists
// none. Of a token that b does not list, b says at most what it says of its last.
func differences(a, b *engine.Logprob) (all []float64) {
	if a == nil || b == nil || len(b.Top) == 0 {
		return nil
	}
	said := map[engine.Token]float64{}
	for _, t := range b.Top {
		said[t.Token] = float64(t.Logprob)
	}
	least := float64(b.Top[len(b.Top)-1].Logprob)
	for _, t := range a.Top {
		value := float64(t.Logprob)
		other, listed := said[t.Token]
		d := math.Abs(value - other)
		if !listed {
			d = max(value-least, 0)
		}
		if value == other && listed {
			d = 0 // also two infinities
		}
		if math.IsNaN(d) || d > differenceMax {
			d = differenceMax
		}
		all = append(all, d)
	}
	return all
}

// margin is by how much the chosen token led over the next.
func margin(o engine.Output) float64 {
	if o.Logprob == nil || len(o.Logprob.Top) < 2 {
		return 0
	}
	d := float64(o.Logprob.Top[0].Logprob - o.Logprob.Top[1].Logprob)
	if math.IsNaN(d) || d > differenceMax {
		return differenceMax
	}
	return d
}

func outputText(outputs []engine.Output) string {
	var text []byte
	for _, o := range outputs {
		text = append(text, o.Piece...)
	}
	return contract.ValidText(text)
}

// BenchLabel names its sequences; they count for no statistics.
const BenchLabel = "self-bench"

// BackgroundLabel names the sequences of background prefills.
const BackgroundLabel = "background-prefill"

// Internal reports whether a label names the node's own work, not that of a request.
func Internal(label string) bool {
	return label == CompareLabel || label == BenchLabel || label == BackgroundLabel || strings.HasPrefix(label, trial.LabelPrefix)
}

// SyntheticTokens are tokens of English text that nobody has sent before.
func SyntheticTokens(vocab engine.Vocab, n int) ([]engine.Token, error) {
	var tokens []engine.Token
	if vocab.AddBOS() {
		tokens = append(tokens, vocab.BOS())
	}
	for len(tokens) < n {
		part, err := vocab.Tokenize(madeUpText(), false)
		if err != nil {
			return nil, err
		}
		if len(part) == 0 {
			return nil, errors.New("the tokenizer produces no tokens for English text")
		}
		tokens = append(tokens, part...)
	}
	return tokens[:n], nil
}
