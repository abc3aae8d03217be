// Package upstream serves the models of other inference servers, which --upstream names.
//
// Only the node with the setting, the owner, talks to a server: it checks its health, queues its
// requests and measures its speed [server.go, serve.go]. Any node finds the models in the owners'
// reports, asks the scheduler, and passes the request on as messages, not tokens [route.go,
// place.go, generate.go]. While the best replica is busy, the request waits at that node [line.go].
package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/library"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/upstream/client"
)

// Upstreams are the upstream servers of this node, and its view of all others.
type Upstreams struct {
	env      *proc.Env
	mesh     *mesh.Mesh
	fleet    *fleet.Fleet
	library  *library.Library
	setReady func(error)
	servers  []*server // in the order of the settings

	publishing sync.Mutex
	mu         struct { // locked before the fleet's and the servers'
		sync.Mutex
		replicas *routing.Table
		probes   map[member.ID]*probing // by offer
		lines    map[string]*line       // by Route.name
	}
}

// New makes no connection. If the node has only upstreams, setReady is told whether any can answer.
func New(env *proc.Env, mesh *mesh.Mesh, fleet *fleet.Fleet, library *library.Library, setReady func(error)) *Upstreams {
	settings, _ := env.Config.UpstreamServers() // LoadConfig has checked them
	u := &Upstreams{env: env, mesh: mesh, fleet: fleet, library: library, setReady: setReady}
	u.mu.replicas = routing.NewTable()
	u.mu.probes = map[member.ID]*probing{}
	u.mu.lines = map[string]*line{}
	for _, s := range settings {
		u.servers = append(u.servers, newServer(env, s, u.publish))
	}
	u.publish()
	return u
}

// Start checks the servers until the node stops. wait returns when the node knows whether it is ready.
func (u *Upstreams) Start() (wait func()) {
	var first []<-chan struct{}
	for _, s := range u.servers {
		first = append(first, s.nextCheck())
		u.env.Go(func() { s.watch(u.env.Stopping) })
	}
	return func() {
		for i := 0; i < len(first) && u.env.Config.OnlyUpstreams(); i++ {
			select {
			case <-first[i]:
			case <-u.env.Stopping.Done():
			}
		}
	}
}

// Close closes the idle connections.
func (u *Upstreams) Close() {
	for _, s := range u.servers {
		s.client.Close()
	}
}

// publish reports the state of the servers.
func (u *Upstreams) publish() {
	u.publishing.Lock()
	defer u.publishing.Unlock()
	var all []contract.Upstream
	var problems []string
	for _, s := range u.servers {
		state := s.state()
		if all = append(all, state); state.Problem != "" || len(state.Models) == 0 {
			problems = append(problems, cmp.Or(state.Problem, "upstream "+state.Name+" has no models"))
		}
	}
	u.fleet.SetUpstreams(all)
	switch {
	case !u.env.Config.OnlyUpstreams():
	case len(problems) < len(all):
		u.setReady(nil)
	default:
		u.setReady(errors.New(strings.Join(problems, "; ")))
	}
}

// Loads is the load of this node's servers, for its report.
func (u *Upstreams) Loads() (loads []contract.UpstreamLoad) {
	for _, s := range u.servers {
		loads = append(loads, s.loads()...)
	}
	return loads
}

// Default is the default model of a node that has only upstreams: the first that generates text, on
// a server that is up if possible. Otherwise it is "".
func (u *Upstreams) Default() (name string) {
	if !u.env.Config.OnlyUpstreams() {
		return ""
	}
	best := -1
	for _, s := range u.sites() {
		for _, m := range s.Models {
			rank := 0
			if slices.Contains(m.Capabilities, client.CapCompletion) {
				rank += 2
			}
			if s.Problem == "" {
				rank++
			}
			if s.own && rank > best {
				best, name = rank, cmp.Or(s.replicaOf(m.Name), s.prefix+m.Name)
			}
		}
	}
	return name
}

// Status is one upstream server of the cluster in /admin/status.
type Status struct {
	Name    string        `json:"name"`
	Node    string        `json:"node"`
	URL     string        `json:"url,omitempty"` // only on that node
	Kind    string        `json:"kind,omitempty"`
	Up      bool          `json:"up"`
	Problem string        `json:"problem,omitempty"`
	Models  []ModelStatus `json:"models"`
}

// ModelStatus is one model of an upstream server. Its rates are 0 until they are measured.
type ModelStatus struct {
	Name        string  `json:"name"`
	ReplicaOf   string  `json:"replica_of,omitempty"`
	Slots       int     `json:"slots"`
	Running     int     `json:"running"`
	Queued      int     `json:"queued"` // including those that this node holds
	PrefillRate float64 `json:"prefill_tokens_per_second,omitempty"`
	DecodeRate  float64 `json:"decode_tokens_per_second,omitempty"`
}

// Status returns the servers of all nodes, and what their owner should correct.
func (u *Upstreams) Status() (all []Status, problems []string) {
	held := u.held()
	for _, s := range u.sites() {
		status := Status{Name: s.Name, Node: s.node.Name, Kind: s.Kind, Problem: s.problem(), Up: s.problem() == "", Models: []ModelStatus{}}
		if s.own {
			status.URL = u.server(s.Name).settings.URL
		}
		for _, m := range s.Models {
			load, requests := u.load(s, m.Name), 0
			for _, w := range load.Work {
				requests += w.Requests
			}
			model := ModelStatus{Name: s.prefix + m.Name, ReplicaOf: s.replicaOf(m.Name), Slots: m.Slots,
				Running: min(requests, m.Slots), Queued: max(requests-m.Slots, 0) + held[s.offer(m.Name).id()]}
			if !load.Unconfirmed {
				model.PrefillRate = load.PrefillRate
			}
			if load.TokenMs > 0 {
				model.DecodeRate = 1000 / load.TokenMs
			}
			status.Models = append(status.Models, model)
		}
		all, problems = append(all, status), append(problems, s.problems()...)
	}
	return all, problems
}

func (s *site) problems() (problems []string) {
	if s.Problem != "" {
		return []string{fmt.Sprintf("on %s, %s", s.node.Name, s.Problem)}
	}
	if s.prefix != s.Name+"/" {
		problems = append(problems, fmt.Sprintf("different servers have the upstream name %s, so the models of the one on %s are named %sMODEL; rename it", s.Name, s.node.Name, s.prefix))
	}
	for model, target := range s.Replicas {
		if _, listed := s.find(model); !listed {
			problems = append(problems, fmt.Sprintf("on %s, no model of upstream %s is the declared replica of %s: it has %d; name one in --upstream-replica as `tandem models` lists it",
				s.node.Name, s.Name, target, len(s.Models)))
		}
	}
	slices.Sort(problems)
	return problems
}

// server is the one of this node with a name, or nil.
func (u *Upstreams) server(name string) *server {
	if i := slices.IndexFunc(u.servers, func(s *server) bool { return s.settings.Name == name }); i >= 0 {
		return u.servers[i]
	}
	return nil
}

// cause is err, unless ctx has ended.
func cause(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
