package library

import (
	"context"

	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/slice"
)

// Slice returns layers [from, to) of a model as a pipeline stage. Unless they are stored already,
// it copies them from the local model or from the peers that have it. progress may be nil.
func (l *Library) Slice(ctx context.Context, m runner.Target, from, to int, progress func(models.Progress)) (slice.Stage, error) {
	if m.Digest == "" {
		if !m.Local {
			return slice.Stage{}, unreadElsewhere(m.Name)
		}
		digest, err := l.store.Digest(ctx, m.Name)
		if err != nil {
			return slice.Stage{}, err
		}
		m.Digest = digest
	}
	if stage, ok := l.store.StoredSlice(m.Digest, from, to); ok {
		return stage, nil
	}
	if local, ok := l.runner.ByDigest(m.Digest); ok {
		d := local.Definition()
		return l.store.Slice(ctx, peerModel(runner.Target{Model: local}, &d), l.sources(m), from, to, progress)
	}
	d, err := l.definition(ctx, m)
	if err != nil {
		return slice.Stage{}, err
	}
	return l.store.Slice(ctx, peerModel(m, d), l.sources(m), from, to, progress)
}
