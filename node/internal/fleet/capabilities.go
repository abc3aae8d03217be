package fleet

import (
	"slices"

	"tandem/cluster/member"
	"tandem/node/internal/runner"
)

// ByCapability divides the serving peers that have a model into those that report all the
// required capabilities for it, and the rest.
func (fl *Fleet) ByCapability(m runner.Target, required ...string) (capable, lacking []member.ID) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		switch l := v.model(m, false); {
		case l == nil || id == member.ID(fl.env.ID):
		case !v.member.Serves() || !HasAll(l.Capabilities, required):
			lacking = append(lacking, id)
		default:
			capable = append(capable, id)
		}
	}
	slices.Sort(capable)
	slices.Sort(lacking)
	return capable, lacking
}

// HasAll reports whether a list of capabilities has all the required ones.
func HasAll(have, required []string) bool {
	return !slices.ContainsFunc(required, func(c string) bool { return !slices.Contains(have, c) })
}
