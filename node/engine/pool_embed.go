package engine

import (
	"context"
	"slices"
	"time"
)

// Embed is Engine.Embed for a job that may be long. If it may pause and another caller of the
// pool waits for the engine to be unloaded, it returns the vectors of only the first inputs, at
// least one. The caller then releases the lease, and acquires another for the rest.
func (l *Lease) Embed(ctx context.Context, inputs [][]Token, mayPause bool) ([][]float32, error) {
	return l.Engine().embedUntil(ctx, inputs, l.wantedAfter(time.Now(), mayPause))
}

// EmbedRaw is Embed without normalization.
func (l *Lease) EmbedRaw(ctx context.Context, inputs [][]Token, mayPause bool) ([][]float32, error) {
	return l.Engine().embedRawUntil(ctx, inputs, l.wantedAfter(time.Now(), mayPause))
}

// Rank is to Engine.Rank what Embed is to Engine.Embed.
func (l *Lease) Rank(ctx context.Context, inputs [][]Token, mayPause bool) ([]float32, error) {
	return l.Engine().rankUntil(ctx, inputs, l.wantedAfter(time.Now(), mayPause))
}

// wantedAfter returns a function that reports whether a job that began at a time is in the way
// of a waiter. Like new leases, the job may pass it for as long as a reload would take.
func (l *Lease) wantedAfter(begin time.Time, mayPause bool) func() bool {
	if !mayPause {
		return nil
	}
	return func() bool {
		p, m := l.pool, l.model
		p.mu.Lock()
		defer p.mu.Unlock()
		return time.Since(begin) >= m.passTime() && slices.ContainsFunc(p.mu.waiters, func(w *waiter) bool {
			if w.reservation == nil && p.mu.find(w.spec) == m {
				return !m.admits() // it needs a reload, such as with a longer context
			}
			return w.load == nil && slices.Contains(w.victims, m) && time.Since(w.since) >= m.passTime()
		})
	}
}
