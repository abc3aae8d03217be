package pipeline

import (
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/fleet"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
)

// Extends implements runner.Splitter. It plans from reports and with ideal links, and so only spares
// Load the probes where they are hopeless.
func (p *Manager) Extends(m models.Model, need int) bool {
	if !p.maySplit(m) || p.hasRole() || p.fleet.Others() == 0 {
		return false
	}
	z, err := p.sizes(m)
	if err != nil {
		return false
	}
	peers := p.peers()
	s := p.search(m, z, able(z, candidates(peers), peers))
	s.Input.Link = func(int, int) scheduler.StageLink { return scheduler.StageLink{RTTMs: 1e-3, Goodput: 1e12} }
	_, worthwhile := p.amongSpare(s, m, peers).Extend(need)
	return worthwhile
}

// planExtension is plan for a model that runs on this node alone while its requests are short.
func (p *Manager) planExtension(s stageplan.Search, m models.Model, need int, found survey) (stageplan.Layout, wire.Plan, error) {
	l, worthwhile := p.amongSpare(s, m, found.peers).Extend(need)
	head, led := elect(found.peers, m.Digest)
	if !worthwhile || led && head != p.self() {
		return stageplan.Layout{}, wire.Plan{}, runner.ErrNotSplit
	}
	return l, wire.Plan{Digest: m.Digest, Generation: found.previous.Generation + 1, Stages: l.Stages, Sparse: s.Sizes.Sparse}, nil
}

// amongSpare leaves out the peers on which a stage would take something away: a copy of the model
// that is in use or pinned, or the model's images.
func (p *Manager) amongSpare(s stageplan.Search, m models.Model, peers map[member.ID]fleet.Peer) stageplan.Search {
	needed := func(r scheduler.Occupant) bool {
		return r.Digest == m.Digest && r.Kind == scheduler.OccupantModel && (r.Busy || r.Pinned || r.Demand >= capacity.ExpectedDemand)
	}
	return s.Without(func(n scheduler.StageNode) bool {
		load := peers[n.ID].Load
		blind := p.runner.Drivers.Vision(m) && !slices.Contains(load.Capabilities, runner.CapStock)
		return n.ID != p.self() && (blind || load.Memory != nil && slices.ContainsFunc(load.Memory.Residents, needed))
	})
}
