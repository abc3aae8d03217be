package pipeline

import (
	"context"

	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/xfer"
)

// RetryInterval is how often a node plans its models again.
const RetryInterval = retryInterval

// Loaded identifies one load of a model.
func (p *Manager) Loaded(name string) *runner.Model { return p.runner.LoadedByName(name) }

// Reported is what Report makes of a model that could be loaded.
func (p *Manager) Reported(name string) (reports.ModelLoad, error) {
	m, err := p.store.Resolve(name)
	r := reports.LoadReport{Models: []reports.ModelLoad{{Ready: true}}}
	p.Report(&r, []models.Model{m})
	return r.Models[0], err
}

// Unload frees a model on this node.
func (p *Manager) Unload(ctx context.Context, name string) error { return p.runner.Unload(ctx, name) }

// Call opens a service of another node.
func (p *Manager) Call(ctx context.Context, to *Manager, service string) (*xfer.Stream, error) {
	return p.mesh.Link.OpenBound(ctx, to.self(), service)
}

// SetDefault changes the default model of this node.
func (p *Manager) SetDefault(name string) { p.runner.Readiness.SetDefault(name) }
