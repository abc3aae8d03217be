package library

import (
	"context"

	"golang.org/x/sync/singleflight"

	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// Resolver finds the file that a name means, here or on a peer.
type Resolver struct {
	library       *Library
	store         *models.Store
	env           *proc.Env
	fleet         *fleet.Fleet
	runner        *runner.Runner
	reportChanged func() // refreshes this node's report to its peers

	hashing singleflight.Group // of files that requests wait for, by path
}

// ResolveForRequest is Resolve for a request that will be placed. Without the digest of a new local
// file, the copies on peers would not count, and the model would be loaded here whatever that
// evicts. It therefore waits for the digest, which most loads need anyway.
func (rs *Resolver) ResolveForRequest(ctx context.Context, name string) (reports.Target, error) {
	rs.fleet.AwaitViews(ctx)
	m, err := rs.Resolve(name)
	if err != nil || !m.Local || m.Digest != "" || rs.runner.IsLoaded(m.Name) || len(rs.fleet.Catalog.ServingName(m.Name)) == 0 {
		return m, err
	}
	hashed := rs.hashing.DoChan(m.Path, func() (any, error) {
		defer rs.reportChanged()
		return rs.store.Digest(rs.env.Stopping, m.Name)
	})
	select {
	case <-hashed: // the load reports a file that cannot be read
		return rs.Resolve(name)
	case <-ctx.Done():
		return m, context.Cause(ctx)
	}
}
