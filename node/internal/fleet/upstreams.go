package fleet

import (
	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/scheduler"
)

// NodeUpstreams are the upstream servers of one node. The slices must not be modified.
type NodeUpstreams struct {
	Member    member.Member
	Upstreams []contract.Upstream
	Loads     []contract.UpstreamLoad
	Asleep    scheduler.Node // WakeMs and Mark, if it sleeps
}

// SetUpstreams reports this node's upstream servers to its peers. They are not in its model list,
// so neither the planner nor an older node takes their models for files.
func (fl *Fleet) SetUpstreams(list []contract.Upstream) {
	fl.mu.Lock()
	fl.mu.upstreams = list
	fl.mu.Unlock()
	fl.ReportNow()
}

// OwnUpstreams returns the list of SetUpstreams.
func (fl *Fleet) OwnUpstreams() []contract.Upstream {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.mu.upstreams
}

// Upstreams returns the nodes that have upstream servers, in no order. This node is among them
// even if the mesh is not open, but without Loads: it knows those better.
func (fl *Fleet) Upstreams() (all []NodeUpstreams) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	self := member.Member{ID: member.ID(fl.env.ID), Name: fl.env.Config.Name, State: member.Alive}
	for id, v := range fl.mu.views {
		if id == self.ID {
			self = v.member
		} else if len(v.notes.Upstreams) > 0 {
			n := NodeUpstreams{v.member, v.notes.Upstreams, v.load.Upstreams, scheduler.Node{ID: id}}
			fl.Sleepers.Describe(&n.Asleep)
			all = append(all, n)
		}
	}
	if len(fl.mu.upstreams) > 0 {
		all = append(all, NodeUpstreams{Member: self, Upstreams: fl.mu.upstreams})
	}
	return all
}
