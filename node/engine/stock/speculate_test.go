package stock

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// clocked counts Decode calls as milliseconds and reports no weights, so that drafts appear
// to cost nothing. The test closes its model.
type clocked struct {
	*model
	steps atomic.Int64
}

func (c *clocked) Decode(b *engine.Batch) error {
	c.steps.Add(1)
	return c.model.Decode(b)
}

func (c *clocked) Info() engine.Info {
	info := c.model.Info()
	info.SizeBytes = 0
	return info
}

func (*clocked) Close() {}

// A hybrid model drafts for itself. Only the target applies penalties, which causes rejections.
func TestHybridDraftModel(t *testing.T) {
	run := func(c engine.Config) (tokens []engine.Token, _ engine.Result) {
		target := &clocked{model: loadTiny(t, gguftest.Named("qwen35", 4), engine.LoadOptions{Rollback: 3})}
		c.Now = func() time.Time { return time.UnixMilli(target.steps.Load()) }
		c.Hooks.KVFailed = func(_ string, err error) { t.Error(err) }
		e := engine.New(target, c)
		defer e.Close(context.Background())
		s, err := e.Submit(t.Context(), engine.Request{Tokens: []engine.Token{40, 50, 60, 70}, MaxTokens: 100,
			Sampling: engine.Sampling{TopP: 1, TypicalP: 1, RepeatPenalty: 2, RepeatLastN: 32, TopLogprobs: -1, IgnoreEOS: true}})
		must(t, err)
		for {
			out, err := s.Next(t.Context())
			if errors.Is(err, io.EOF) {
				return tokens, s.Result()
			}
			must(t, err)
			tokens = append(tokens, out.Token)
		}
	}
	want, _ := run(engine.Config{})
	got, r := run(engine.Config{Speculate: true, Draft: &clocked{model: loadTiny(t, gguftest.Named("qwen35", 4), engine.LoadOptions{})}})
	if !slices.Equal(got, want) || r.Accepted < 40 || r.Accepted == r.Drafted {
		t.Errorf("%d of %d draft tokens accepted\ngot  %v\nwant %v", r.Accepted, r.Drafted, got, want)
	}
}
