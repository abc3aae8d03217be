package upstream

import (
	"cmp"
	"context"
	"time"

	"tandem/internal/story"
	"tandem/node/internal/contract"
)

// beginAttempt starts the record of an attempt, after a wait for a free replica.
func (g *generation) beginAttempt(ctx context.Context, held time.Duration) {
	now := time.Now()
	g.attempt = story.Attempt{Upstream: true, Began: now}
	story.JournalOf(ctx).AddDelay(story.Delay{Machine: g.route.upstreams.env.Config.Name, Kind: story.Waiting, Text: "waiting", Began: now.Add(-held)})
}

func (g *generation) recordOutput() {
	g.attempt.Wrote = time.Now()
	g.attempt.Read = cmp.Or(g.attempt.Read, g.attempt.Wrote)
}

// recordAttempt adds an upstream's attempt to the request's story. Engines record their own.
func (g *generation) recordAttempt(ctx context.Context, res contract.Result, promptTokens int, err error) {
	a, journal := g.attempt, story.JournalOf(ctx)
	a.Machine = g.label()
	failed := err != nil && ctx.Err() == nil && !g.complete()
	if failed && a.Read.IsZero() {
		journal.AddDelay(story.Delay{Machine: a.Machine, Kind: story.Waiting, Text: story.AskedInVain, Began: a.Began, Failed: true})
		return
	}
	if failed {
		a.Loss = story.Failed
	}
	a.Load = res.Load
	a.Queue = res.Queue
	a.Prompt = cmp.Or(res.PromptTokens, promptTokens)
	a.Cached = res.CachedTokens
	if !a.Read.IsZero() {
		a.Prefill = max(0, a.Read.Sub(a.Began)-a.Load-a.Queue)
		a.Written = cmp.Or(res.CompletionTokens, g.pieces)
	}
	journal.AddAttempt(a)
}
