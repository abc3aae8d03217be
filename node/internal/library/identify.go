package library

import (
	"context"

	"tandem/node/internal/runner"
)

// ResolveForRequest is Resolve for a request that will be placed. Without the digest of a new local
// file, the copies on peers would not count, and the model would be loaded here whatever that
// evicts. It therefore waits for the digest, which most loads need anyway.
func (l *Library) ResolveForRequest(ctx context.Context, name string) (runner.Target, error) {
	l.fleet.AwaitViews(ctx)
	m, err := l.Resolve(name)
	if err != nil || !m.Local || m.Digest != "" || l.runner.IsLoaded(m.Name) || len(l.fleet.Catalog.ServingName(m.Name)) == 0 {
		return m, err
	}
	hashed := l.hashing.DoChan(m.Path, func() (any, error) {
		defer l.reportChanged()
		return l.store.Digest(l.env.Stopping, m.Name)
	})
	select {
	case <-hashed: // the load reports a file that cannot be read
		return l.Resolve(name)
	case <-ctx.Done():
		return m, context.Cause(ctx)
	}
}
