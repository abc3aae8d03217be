package upstream

import (
	"cmp"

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

// currentServers describes the offers with the requests that this node holds for them.
func (rt *Route) currentServers() []scheduler.Node {
	u := rt.upstreams
	u.mu.Lock()
	defer u.mu.Unlock()
	replicas := rt.replicasLocked(cmp.Or(u.mu.lines[rt.name], &line{}).Ahead(), nil)
	for i := range replicas {
		m, q := replicas[i].figures(), replicas[i].queue
		m.Sent, m.SentTokens = q.Requests, q.Tokens
	}
	return nodesOf(replicas)
}
