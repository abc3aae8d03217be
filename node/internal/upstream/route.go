package upstream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/scheduler"
)

// site is one upstream of one node, as the entry node sees it.
type site struct {
	contract.Upstream
	node   member.Member
	own    bool
	loads  []contract.UpstreamLoad // nil if own
	asleep scheduler.Node
	prefix string // of its models: "NAME/", or "NAME.NODE/" if different servers have the name
}

// sites returns the upstreams of all nodes, this node's first.
func (u *Upstreams) sites() (sites []*site) {
	nodes := u.fleet.Upstreams()
	slices.SortFunc(nodes, func(a, b fleet.NodeUpstreams) int { return cmp.Compare(a.Member.Name, b.Member.Name) })
	for _, own := range []bool{true, false} {
		for _, n := range nodes {
			for _, up := range n.Upstreams {
				if own == (string(n.Member.ID) == u.env.ID) {
					sites = append(sites, &site{Upstream: up, node: n.Member, own: own, loads: n.Loads, asleep: n.Asleep, prefix: up.Name + "/"})
				}
			}
		}
	}
	for _, s := range sites {
		if slices.ContainsFunc(sites, func(o *site) bool { return strings.EqualFold(o.Name, s.Name) && o.Server != s.Server }) {
			s.prefix = s.qualified()
		}
	}
	return sites
}

func (s *site) qualified() string { return s.Name + "." + s.node.Name + "/" }

// problem says why it is not up, or is "".
func (s *site) problem() string {
	if !s.node.Serves() {
		return "its node is " + string(s.node.State)
	}
	return s.Problem
}

// find returns the model with a name, or for "" the only one.
func (s *site) find(name string) (contract.UpstreamModel, bool) {
	for _, m := range s.Models {
		if catalog.SameName(m.Name, name) || name == "" && len(s.Models) == 1 {
			return m, true
		}
	}
	return contract.UpstreamModel{Model: contract.Model{Name: name}}, false
}

// replicaOf is the model that one of its models is a declared replica of, or "".
func (s *site) replicaOf(model string) string {
	for name, target := range s.Replicas {
		if catalog.SameName(name, model) {
			return target
		}
	}
	if len(s.Models) == 1 {
		return s.Replicas[""]
	}
	return ""
}

func (u *Upstreams) load(s *site, model string) contract.UpstreamLoad {
	loads := s.loads
	if s.own {
		loads = u.server(s.Name).loads()
	}
	for _, l := range loads {
		if l.Upstream == s.Name && l.Model == model {
			return l
		}
	}
	return contract.UpstreamLoad{}
}

// offer is one model of one site. If it is not listed, only its owner can tell whether it exists.
type offer struct {
	*site
	model  contract.UpstreamModel
	listed bool
}

func (s *site) offer(model string) offer {
	m, listed := s.find(model)
	return offer{s, m, listed}
}

// label is the value of X-Tandem-Node.
func (o offer) label() string { return o.Name + "@" + o.node.Name }

// id stands for it in the scheduler.
func (o offer) id() member.ID {
	if !o.listed { // a client chose the name
		return o.node.ID + member.ID("/"+o.Name)
	}
	return o.node.ID + member.ID("/"+o.Name+"/"+o.model.Name)
}

// Route is where one request for a model can go. It is not safe for concurrent use.
type Route struct {
	upstreams *Upstreams
	name      string // canonical
	offers    []offer
	native    *reports.Target // the model on tandem's own engines, if the offers are its replicas
	err       error           // the name is ambiguous
}

// Route returns nil unless an upstream can serve a model. The cluster's own models keep their
// names: an upstream shares one only as a declared replica.
func (u *Upstreams) Route(ctx context.Context, name string) *Route {
	if fromTandem(ctx) {
		return nil
	}
	u.fleet.AwaitViews(ctx)
	return u.route(name)
}

// Alone reports, without waiting, whether only upstreams serve a model.
func (u *Upstreams) Alone(name string) bool {
	rt := u.route(name)
	return rt != nil && rt.native == nil
}

func (u *Upstreams) route(name string) *Route {
	sites := u.sites()
	if len(sites) == 0 {
		return nil
	}
	rt := u.match(sites, name)
	hasReplicas := slices.ContainsFunc(sites, func(s *site) bool { return len(s.Replicas) > 0 })
	if rt == nil && !hasReplicas || rt != nil && catalog.SameName(rt.name, name) && u.mesh.IsOpen() && !u.fleet.Catalog.Lists(name) {
		return rt // without a look at the model store, where a miss reads directories
	}
	native, err := u.library.Names.Resolve(name)
	if _, malformed := errors.AsType[*models.RefError](err); malformed || errors.Is(err, models.ErrNotFound) {
		return rt
	}
	rt = &Route{upstreams: u, name: catalog.BareName(name)}
	if err == nil { // else it is away or broken, and only its replicas can answer
		rt.name, rt.native = native.Name, &native
	}
	rt.offers = replicas(sites, func(target string) bool {
		full, _ := rpc.MeantModel(target, []string{rt.name})
		return full != "" || catalog.SameName(target, rt.name) || catalog.SameName(target, name)
	})
	if len(rt.offers) == 0 {
		return nil
	}
	return rt
}

// Only is Route for a model that tandem's own engines cannot serve.
func (u *Upstreams) Only(ctx context.Context, name string) *Route {
	if rt := u.Route(ctx, name); rt != nil && rt.native == nil {
		return rt
	}
	return nil
}

func replicas(sites []*site, of func(target string) bool) (offers []offer) {
	for _, s := range sites {
		for _, model := range slices.Sorted(maps.Keys(s.Replicas)) {
			if of(s.Replicas[model]) {
				offers = append(offers, s.offer(model))
			}
		}
	}
	return offers
}

// match finds a name among the upstreams alone: a full name or that of replicas, then a short one,
// then one that a server may have got since its last check.
func (u *Upstreams) match(sites []*site, name string) *Route {
	var full, short, unlisted []offer
	head, rest, _ := strings.Cut(name, "/")
	for _, s := range sites {
		prefixed := rest != "" && (strings.EqualFold(head, s.Name) || strings.EqualFold(head+"/", s.qualified()))
		switch o, bare := s.offer(rest), s.offer(name); {
		case prefixed && o.listed:
			full = append(full, o)
		case bare.listed && name != "":
			short = append(short, bare)
		case prefixed:
			unlisted = append(unlisted, o)
		}
	}
	rt := &Route{upstreams: u, offers: full}
	if len(full) == 0 {
		if rt.offers = replicas(sites, func(target string) bool { return catalog.SameName(target, name) }); len(rt.offers) > 0 {
			rt.name = catalog.BareName(cmp.Or(rt.offers[0].replicaOf(rt.offers[0].model.Name), name))
			return rt
		}
		if rt.offers = short; len(short) == 0 {
			rt.offers = unlisted
		}
	}
	if len(rt.offers) == 0 {
		return nil
	}
	first := rt.offers[0]
	rt.name = first.prefix + catalog.BareName(first.model.Name)
	if slices.ContainsFunc(rt.offers, func(o offer) bool { return o.Server != first.Server }) {
		var names []string
		for _, o := range rt.offers {
			names = append(names, o.prefix+o.model.Name)
		}
		rt.err = contract.BadRequest("model", "model: %q is on different upstream servers; allowed: %s. --upstream-replica gives them one name", name, strings.Join(names, ", "))
	}
	for _, o := range replicas(sites, func(target string) bool { return catalog.SameName(target, rt.name) }) {
		if !slices.ContainsFunc(rt.offers, func(have offer) bool { return have.id() == o.id() }) {
			rt.offers = append(rt.offers, o)
		}
	}
	return rt
}
