package fleet

import (
	"math/rand/v2"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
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
			if v.member.State == member.Sleeping {
				fl.asleepLocked(v, &n.Asleep, time.Now())
			}
			all = append(all, n)
		}
	}
	if len(fl.mu.upstreams) > 0 {
		all = append(all, NodeUpstreams{Member: self, Upstreams: fl.mu.upstreams})
	}
	return all
}

// PlaceUpstream asks the scheduler to choose among upstream servers and, unless m is nil, the
// nodes that have m. Each of those is taken to hold cached, since they share their KV. It reserves
// nothing: a request for which a node wins is placed anew, by its tokens.
func (fl *Fleet) PlaceUpstream(servers []scheduler.Node, m *runner.Target, cached scheduler.Holding, r scheduler.Request) (scheduler.Decision, error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	s := fl.emptyStateLocked()
	if m != nil {
		s = fl.stateLocked(*m, time.Now())
		fl.allowGrowthLocked(s, *m, r.Tokens+r.Expected)
		for _, node := range s.Nodes {
			cached.Node = node.ID
			r.Holdings = append(r.Holdings, cached)
		}
	}
	s.Transfers, s.Nodes = false, append(s.Nodes, servers...)
	fl.mu.placed++
	r.Number, r.Seed = fl.mu.placed, rand.Uint64()
	return fl.mu.policy(s, r)
}

// Lists reports whether any node, this one included, lists a file that a name may mean.
func (fl *Fleet) Lists(name string) bool {
	fl.mu.Lock()
	var names []string
	for _, v := range fl.mu.views {
		for _, c := range v.cards {
			names = append(names, c.Name)
		}
	}
	fl.mu.Unlock()
	full, several := rpc.MeantModel(name, names)
	return full != "" || several != nil || slices.ContainsFunc(names, func(n string) bool { return SameName(n, name) })
}
