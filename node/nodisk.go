package node

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/scheduler"
	"tandem/xfer"
)

// noDiskService names the service for a request that may have opted out of the disk tier.
// Older nodes would ignore the field, but refuse the unknown service, so the opt-out holds
// even when placement relied on an outdated report.
func noDiskService(service string, noDiskCache bool) string {
	if noDiskCache {
		return service + "/nodisk"
	}
	return service
}

// withNoDiskServices adds those services.
func withNoDiskServices(services map[string]xfer.Handler) map[string]xfer.Handler {
	for _, name := range []string{serviceGenerate, servicePrefill} {
		services[noDiskService(name, true)] = services[name]
	}
	return services
}

// ignoringNoDiskCache lists the serving nodes that have a model but lack the disk opt-out.
func (p *peers) ignoringNoDiskCache(m target) (ids []member.ID) {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, v := range p.mu.views {
		if !v.load.NoDiskCache && v.member.Serves() && v.model(m, false) != nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// explainNoDiskCache replaces a placement error that may be due to excluding outdated nodes.
func (p *peers) explainNoDiskCache(outdated []member.ID, err error) error {
	if _, busy := errors.AsType[*scheduler.Busy](err); busy || len(outdated) == 0 {
		return err
	}
	names := make([]string, len(outdated))
	for i, id := range outdated {
		names[i] = p.name(id)
	}
	return api.Busy(http.StatusServiceUnavailable, refusedTerm,
		"this request opts out of the disk cache, and no node that supports that can serve it now; upgrade %s, or allow the disk cache", strings.Join(names, ", "))
}
