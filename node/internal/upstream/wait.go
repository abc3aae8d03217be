package upstream

import (
	"tandem/node/internal/fleet"
	"tandem/scheduler"
)

// Wait estimates how long a new request would wait for the route's model. It calls no server.
func (rt *Route) Wait() (fleet.Wait, error) {
	if rt.err != nil {
		return fleet.Wait{}, rt.err
	}
	return rt.upstreams.fleet.Router.Wait(rt.name, rt.native, rt.currentServers())
}

func (rt *Route) currentServers() (servers []scheduler.Node) {
	u := rt.upstreams
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, o := range rt.offers {
		servers = append(servers, u.candidate(rt.name, o, u.historyLocked(o.id(), o.Since), u.load(o.site, o.model.Name)))
	}
	return servers
}
