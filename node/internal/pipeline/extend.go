package pipeline

import (
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/fleet"
	"tandem/node/internal/runner"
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
	nodes := able(z, candidates(peers), peers)
	if !p.mayGain(m, nodes) {
		return false
	}
	s := p.search(m, z, nodes)
	if s.Alone != nil { // reports describe empty cards
		s.Alone = new(p.runner.Layouts.BesidePrograms(*s.Alone))
	}
	s.Input.Link = func(int, int) scheduler.StageLink { return scheduler.StageLink{RTTMs: 1e-3, Goodput: 1e12} }
	s.Workload = p.runner.Layouts.Workload(m)
	s.Needed = p.needed(m, peers)
	l, err := withoutGroups(s.Corrected(need)).Decide(need)
	return err == nil && !l.Whole
}

// FastContext implements runner.Splitter.
func (p *Manager) FastContext(m models.Model) int {
	if !p.maySplit(m) || p.hasRole() || p.fleet.Others() == 0 {
		return 0
	}
	nodes := p.candidatesFor(m, p.peers())
	if !p.mayGain(m, nodes) {
		return 0
	}
	_, offer := p.plannedOffer(m, nodes)
	return offer.Fast
}

// WhyWhole compares a model that runs on this node alone with its best split; "" if none is possible.
func (p *Manager) WhyWhole(m models.Model) string {
	if p.FastContext(m) == 0 { // which plans it
		return ""
	}
	f := p.file(m)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.whole {
		return ""
	}
	return f.reason
}

// needed lists the peers on which a stage would take something away: a copy of the model that is
// in use or pinned, or the model's images.
func (p *Manager) needed(m models.Model, peers map[member.ID]fleet.Peer) map[member.ID]bool {
	inUse := func(r scheduler.Occupant) bool {
		return r.Digest == m.Digest && r.Kind == scheduler.OccupantModel && (r.Busy || r.Pinned || r.Demand >= capacity.ExpectedDemand)
	}
	needed := map[member.ID]bool{}
	for id, peer := range peers {
		blind := p.runner.Drivers.Vision(m) && !slices.Contains(peer.Load.Capabilities, runner.CapStock)
		needed[id] = blind || peer.Load.Memory != nil && slices.ContainsFunc(peer.Load.Memory.Residents, inUse)
	}
	return needed
}
