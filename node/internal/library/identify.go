package library

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/singleflight"

	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

const (
	// peerDigestTimeout bounds a request's wait for a peer's hash. It covers 180 GB at 100 MB/s.
	peerDigestTimeout = 30 * time.Minute
	// digestPoll is how long a node holds a queryDigest before it replies that it is still reading.
	digestPoll = time.Second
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

// ResolveForRequest is ResolveReadable for a request that will be placed. Without the digest of a new local
// file, the copies on peers would not count, and the model would be loaded here whatever that
// evicts. It therefore waits for the digest, which most loads need anyway.
func (rs *Resolver) ResolveForRequest(ctx context.Context, name string) (reports.Target, error) {
	rs.fleet.AwaitViews(ctx)
	m, err := rs.ResolveReadable(ctx, name)
	if err != nil || !m.Local || m.Digest != "" || rs.runner.IsLoaded(m.Name) || len(rs.fleet.Catalog.ServingName(m.Name)) == 0 {
		return m, err
	}
	_, _ = rs.digest(ctx, m.Model) // the load reports a file that cannot be read
	if ctx.Err() != nil {
		return m, context.Cause(ctx)
	}
	return rs.Resolve(name)
}

// ResolveReadable is Resolve for a caller that needs the model's file or header. Peers give those
// out by digest, so it waits until a peer has hashed a new file.
func (rs *Resolver) ResolveReadable(ctx context.Context, name string) (reports.Target, error) {
	m, err := rs.Resolve(name)
	if err != nil || m.Local || m.Digest != "" {
		return m, err
	}
	if _, err := rs.WithDigest(ctx, m); err != nil {
		return m, err
	}
	return rs.Resolve(name)
}

// WithDigest completes a model whose digest may be unknown. The node that has its file reads that
// one before any other.
func (rs *Resolver) WithDigest(ctx context.Context, m reports.Target) (_ reports.Target, err error) {
	switch {
	case m.Digest != "":
	case m.Local:
		m.Digest, err = rs.digest(ctx, m.Model)
	default:
		m.Digest, err = rs.peerDigest(ctx, m.Name)
	}
	return m, err
}

// digest hashes a local model. That goes on after ctx has ended, so a client's retry loses nothing.
func (rs *Resolver) digest(ctx context.Context, m models.Model) (string, error) {
	hashed := rs.hashing.DoChan(m.Path, func() (any, error) {
		defer rs.reportChanged()
		return rs.store.Digest(rs.env.Stopping, m.Name)
	})
	select {
	case result := <-hashed:
		return result.Val.(string), result.Err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// serveDigest answers a queryDigest. It returns "" while the file is being read.
func (rs *Resolver) serveDigest(ctx context.Context, name string) (string, error) {
	m, err := rs.store.Resolve(name)
	if err != nil {
		return "", err
	}
	rs.library.Copying.Add(1) // keeps the machine awake
	defer rs.library.Copying.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, digestPoll)
	defer cancel()
	digest, err := rs.digest(ctx, m)
	if ctx.Err() != nil {
		return "", nil
	}
	return digest, err
}

// peerDigest has a peer hash a model, and waits until its reports show the digest. If that peer
// fails, it asks the next one that lists the name.
func (rs *Resolver) peerDigest(ctx context.Context, name string) (digest string, err error) {
	rs.env.Running.Add(1)
	defer rs.env.Running.Add(-1)
	ctx, done := contract.BeginWait(ctx)
	defer done()
	err = unreadElsewhere(name)
	asleep := rs.fleet.Catalog.Listings(func(c catalog.Listing) bool {
		return catalog.SameName(c.Name, name) && c.Holder.Available() && !c.Holder.Serves()
	})
	for _, c := range slices.Concat(rs.fleet.Catalog.ServingName(name), asleep) {
		if digest, err = rs.digestFrom(ctx, c); err == nil {
			rs.library.awaitListing(ctx, name, true, func(c catalog.Listing) bool {
				return c.Digest == digest && len(rs.fleet.Holders(c.Target())) > 0
			})
			return digest, nil
		}
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
	}
	return "", err
}

func (rs *Resolver) digestFrom(ctx context.Context, c catalog.Listing) (string, error) {
	if err := rs.fleet.Sleepers.Wake(ctx, c.Holder.ID); err != nil {
		return "", err
	}
	progress := contract.ProgressOf(ctx)
	progress.Follow(func() contract.Progress { return contract.Progress{Phase: contract.PhaseLoading, Node: c.Holder.Name} })
	defer progress.Follow(nil)
	for range int(peerDigestTimeout / digestPoll) {
		reply, err := rs.library.queryModels(ctx, c.Holder.ID, modelQuery{Op: queryDigest, Name: c.Name}, modelEditTimeout)
		if errors.Is(err, errOlderPeer) { // it reads its files in its own order
			break
		}
		if err != nil || reply.Digest != "" {
			return reply.Digest, err
		}
	}
	return "", unreadElsewhere(c.Name)
}

func unreadElsewhere(name string) error {
	return contract.Busy(http.StatusServiceUnavailable, runner.DigestTimeout, "model %s is on another node, which is still computing its digest; try again later", name)
}
