package pipeline

import (
	"context"

	"tandem/node/internal/runner"
)

// Spread runs one round of a watcher that has tried nothing yet.
func (p *Manager) Spread(ctx context.Context) {
	(&watcher{Manager: p, tried: map[string]attempt{}}).spread(ctx)
}

// Loaded identifies one load of a model.
func (p *Manager) Loaded(name string) *runner.Model { return p.runner.LoadedByName(name) }
