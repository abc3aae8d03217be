package library

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// readinessInterval is how often a node checks that its default model can still be served.
const readinessInterval = 2 * time.Second

// FollowDefault keeps the node's readiness in step with its default model until ctx ends.
func (l *Library) FollowDefault(ctx context.Context) {
	tick := l.env.Activity.NewTicker(readinessInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			l.runner.SetUnavailable(l.defaultProblem())
		case <-ctx.Done():
			return
		}
	}
}

// defaultProblem is why a request for the default model would be refused. A model that was
// deleted is no problem: the node serves the others.
func (l *Library) defaultProblem() error {
	name := l.runner.OrDefault("")
	if name == "" {
		return nil
	}
	m, err := l.Resolve(name)
	switch {
	case errors.Is(err, models.ErrNotFound):
		return nil
	case err != nil:
		return err
	case m.Local && l.runner.Serving(runner.GenerateSpec(m.Model)) != nil, l.readyOnPeer(m):
		return nil
	case !m.Local:
		return fmt.Errorf("no node can serve model %s now", m.Name)
	case l.runner.Splitter != nil:
		if offer := l.runner.Splitter.Offer(m.Model); offer != nil {
			return offer.Err
		}
	}
	return l.runner.Pool.Suspended()
}

// readyOnPeer counts the nodes that a request would wake.
func (l *Library) readyOnPeer(m runner.Target) bool {
	if len(l.fleet.Sleepers.Holding(m))+len(l.fleet.SleepingStages(m)) > 0 {
		return true
	}
	for id, peer := range l.fleet.Connected() {
		if string(id) != l.env.ID && peer.Member.Serves() &&
			slices.ContainsFunc(peer.Load.Models, func(o reports.ModelLoad) bool { return o.Ready && o.Digest == m.Digest }) {
			return true
		}
	}
	return false
}
