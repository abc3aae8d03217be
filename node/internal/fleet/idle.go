package fleet

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// standInSlowdown is how much slower than a busy node another one may be to prefill in its place.
const standInSlowdown = 4

// TakesBackground reports whether a peer runs background prefills.
func (rt *Router) TakesBackground(id member.ID) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	v := rt.mu.views[id]
	return v != nil && v.takesBackground()
}

func (v *view) takesBackground() bool {
	return v.member.Serves() && slices.Contains(v.load.Capabilities, reports.CapBackground)
}

// IdleNodes lists the nodes that could prefill so many tokens in the background now, fastest first.
// home holds the conversation; the others must be able to share KV blocks with it.
func (rt *Router) IdleNodes(m reports.Target, home member.ID, tokens int, required []string) (idle []member.ID) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	loads := map[member.ID]*reports.ModelLoad{}
	for id, v := range rt.mu.views {
		loads[id] = v.model(m, id == member.ID(rt.env.ID))
	}
	at := loads[home]
	for id, v := range rt.mu.views {
		switch l := loads[id]; {
		case l == nil || !l.Loaded || l.Context <= tokens || !v.takesBackground():
		case len(rt.computingLocked(v, nil, time.Now())) > 0:
		case !v.load.HasAll(l, required):
		case id == home || at != nil && standsIn(l, at):
			idle = append(idle, id)
		}
	}
	slices.SortFunc(idle, func(a, b member.ID) int {
		return cmp.Or(cmp.Compare(loads[a].TokenMs, loads[b].TokenMs), cmp.Compare(a, b))
	})
	return idle
}

func standsIn(l, home *reports.ModelLoad) bool {
	return l.Fingerprint != block.Fingerprint{} && l.Fingerprint == home.Fingerprint && (home.TokenMs == 0 || l.TokenMs <= standInSlowdown*home.TokenMs)
}

// EvictsWanted reports whether loading a model on this node would displace one that is held, or
// the last copy of one in demand.
func (rt *Router) EvictsWanted(m reports.Target) bool {
	var all scheduler.Residency
	for _, memory := range rt.fleet.Memories() {
		all = append(all, memory)
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	v := rt.mu.views[member.ID(rt.env.ID)]
	if v == nil {
		return false
	}
	l := v.model(m, true)
	return l != nil && all.Evicting(v.load.Victims(l)).WantedMs > 0
}
