package fleet

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/internal/runner"
)

// CapBackground is the capability of a node that runs background prefills, as an engine or a stage.
const CapBackground = "background-prefill"

// standInSlowdown is how much slower than a busy node another one may be to prefill in its place.
const standInSlowdown = 4

// TakesBackground reports whether a peer runs background prefills.
func (fl *Fleet) TakesBackground(id member.ID) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	v := fl.mu.views[id]
	return v != nil && v.takesBackground()
}

func (v *view) takesBackground() bool {
	return v.member.Serves() && slices.Contains(v.load.Capabilities, CapBackground)
}

// IdleNodes lists the nodes that could prefill so many tokens in the background now, fastest first.
// home holds the conversation; the others must be able to share KV blocks with it.
func (fl *Fleet) IdleNodes(m runner.Target, home member.ID, tokens int, required []string) (idle []member.ID) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	loads := map[member.ID]*ModelLoad{}
	for id, v := range fl.mu.views {
		loads[id] = v.model(m, id == member.ID(fl.env.ID))
	}
	at := loads[home]
	for id, v := range fl.mu.views {
		switch l := loads[id]; {
		case l == nil || !l.Loaded || l.Context <= tokens || !v.takesBackground():
		case len(fl.computingLocked(v, nil, time.Now())) > 0:
		case slices.ContainsFunc(required, func(c string) bool { return !v.load.has(l, c) }):
		case id == home || at != nil && l.standsInFor(at):
			idle = append(idle, id)
		}
	}
	slices.SortFunc(idle, func(a, b member.ID) int {
		return cmp.Or(cmp.Compare(loads[a].TokenMs, loads[b].TokenMs), cmp.Compare(a, b))
	})
	return idle
}

func (l *ModelLoad) standsInFor(home *ModelLoad) bool {
	return l.Fingerprint != block.Fingerprint{} && l.Fingerprint == home.Fingerprint && (home.TokenMs == 0 || l.TokenMs <= standInSlowdown*home.TokenMs)
}
