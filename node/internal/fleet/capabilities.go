package fleet

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
)

// Lacks reports whether a peer is known to be without one of the Features.
func (fl *Fleet) Lacks(id member.ID, feature string) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	v := fl.mu.views[id]
	return v != nil && id != member.ID(fl.env.ID) && !v.load.Has(nil, feature)
}

// ByCapability divides the available peers that have a model into those that report all the
// required capabilities for it, and the rest.
func (fl *Fleet) ByCapability(m reports.Target, required ...string) (capable, lacking []member.ID) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		switch l := v.model(m, false); {
		case l == nil || id == member.ID(fl.env.ID):
		case !v.member.Available() || !v.load.HasAll(l, required):
			lacking = append(lacking, id)
		default:
			capable = append(capable, id)
		}
	}
	slices.Sort(capable)
	slices.Sort(lacking)
	return capable, lacking
}

// Outdated lists the available peers that have a model but lack one of the required Features.
// If there are any, err is the refusal for a request that no other node can serve.
func (fl *Fleet) Outdated(m reports.Target, required []string) (ids []member.ID, err error) {
	var names, missing []string
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		l := v.model(m, false)
		i := slices.IndexFunc(required, func(c string) bool { return reports.Features[c] != "" && !v.load.Has(l, c) })
		if i >= 0 && l != nil && v.member.Available() && id != member.ID(fl.env.ID) {
			ids, names, missing = append(ids, id), append(names, cmp.Or(v.member.Name, id.Short())), append(missing, reports.Features[required[i]])
		}
	}
	if ids == nil {
		return nil, nil
	}
	slices.Sort(names)
	return ids, contract.Busy(http.StatusServiceUnavailable, RefusalBackoff, "this request uses %s, and no node that supports that can serve it now; upgrade %s, or send the request without it",
		slices.Min(missing), strings.Join(names, ", "))
}
