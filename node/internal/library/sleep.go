package library

import (
	"context"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// PulledWithin reports whether a pull has ended so recently.
func (l *Library) PulledWithin(d time.Duration) bool {
	ended := l.pulled.Load()
	return ended != nil && time.Since(*ended) < d
}

// FetchHeadersOf stores the headers of a peer's models before it sleeps. This node can then show
// them, and tokenize a prompt to find its cache, without waking anybody.
func (cp *Copier) FetchHeadersOf(ctx context.Context, id member.ID) {
	for _, c := range cp.fleet.Catalog.Listings(func(c catalog.Listing) bool { return c.Holder.ID == id && c.Digest != "" }) {
		if _, here := cp.runner.ByDigest(c.Digest); here {
			continue
		}
		if _, err := cp.peekHeader(ctx, c.Target()); err != nil {
			cp.env.Log.Info("cannot fetch a header before its node sleeps", "model", c.Name, "error", err)
		}
	}
}

// FetchHeader returns the path of the header of a peer's model. It wakes a node if only that has it.
func (cp *Copier) FetchHeader(ctx context.Context, m reports.Target) (path string, err error) {
	err = cp.fleet.Sleepers.DespiteSleep(ctx, func() error {
		if path, err = cp.peekHeader(ctx, m); err == nil || len(cp.fleet.Sleepers.Holding(m)) == 0 {
			return err
		}
		if err = cp.wakeHolder(ctx, m); err == nil {
			path, err = cp.peekHeader(ctx, m)
		}
		return err
	})
	return path, err
}

// wakeAllWith wakes the nodes that have a name, for a change to it.
func (l *Library) wakeAllWith(ctx context.Context, name string) error {
	return l.fleet.Sleepers.Wake(ctx, l.fleet.Sleepers.Holding(reports.Target{Model: models.Model{Name: name}})...)
}

// wakeHolder wakes a node that has a file, unless one is awake.
func (cp *Copier) wakeHolder(ctx context.Context, m reports.Target) (err error) {
	for _, id := range cp.fleet.Sleepers.Holding(m) {
		if len(cp.fleet.Catalog.FileHolders(m.Digest)) > 0 {
			return nil
		}
		if err = cp.fleet.Sleepers.Wake(ctx, id); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}
