package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/sharing"
)

// A model gets a replica for shared prefill once so many recent requests would each have saved so much.
const (
	helperRequests = 3
	helperSavesMs  = 1000
)

// addHelper gives a second replica to a model with long prompts, within the limits of any replica.
func (c *cluster) addHelper(m *clusterModel, set replicaSet) {
	if m.footprint == 0 || c.plan.trends[m.digest].pause > 0 {
		return
	}
	p, found := c.choose(m, PlacedReplica, func(n *site, _ Placement) bool { return !n.busy && c.needsHelper(m, set, n) })
	if !found {
		return
	}
	p.Load = !p.Copy
	p.Reason = fmt.Sprintf("it shares the prefill of prompts with %s new tokens on average", number(c.expectation(m.digest).newTokens()))
	c.node(p.Node).busy = true
	c.reclaim(c.node(p.Node), m, p)
	c.place(p)
}

func (e Expectation) newTokens() int {
	return int((e.Recent.PromptTokens - e.Recent.CachedTokens) / max(e.Recent.Requests, 1))
}

// needsHelper reports whether a model that is in use on one node would share its usual prompt with n.
// Until n has measured the model, it counts as equally fast if it has the same kind of device.
func (c *cluster) needsHelper(m *clusterModel, set replicaSet, n *site) bool {
	e := c.expectation(m.digest)
	if len(set.replicas) != 1 || m.demand < capacity.ExpectedDemand || e.Recent.Requests < helperRequests || !n.Shares {
		return false
	}
	owner := c.node(set.replicas[0])
	own := cmp.Or(owner.file(m.digest), &ClusterFile{})
	there := cmp.Or(n.file(m.digest), &ClusterFile{})
	helper := there.Speed
	if helper.PrefillRate.Value <= 0 && n.placement(m, PlacedReplica).onGPU() == set.gpuOnly {
		helper = own.Speed
	}
	if !owner.Shares || owner.Engine != n.Engine || there.Stopped || min(own.Speed.PrefillRate.Value, helper.PrefillRate.Value) <= 0 {
		return false
	}
	to := int(e.Recent.PromptTokens / e.Recent.Requests)
	from := to - e.newTokens()
	prefill := sharing.Prefill{Engine: own.Speed.Sharing, Tokens: to - from, RowBytes: own.RowBytes, StateBytes: own.StateBytes, Goodput: c.goodput(owner.ID, n.ID),
		OwnMs: own.Speed.prefillMs(own.Speed.PrefillRate.Value, from, to), HelperMs: helper.prefillMs(helper.PrefillRate.Value, from, to)}
	prefill.WaitMs = float64(min(from, to-from)*own.RowBytes) / max(prefill.Goodput, 1) * 1000 // it fetches the last turn
	if there.Slots > 0 {
		prefill.Engine = prefill.With(there.Speed.Sharing)
	}
	plan, ok := prefill.Plan()
	return ok && sharing.Pays(plan.Ms, prefill.OwnMs) && prefill.OwnMs-plan.Ms >= helperSavesMs
}

// goodput is 0 if the link was not measured.
func (c *cluster) goodput(a, b member.ID) float64 {
	i := slices.IndexFunc(c.in.Links, func(l Link) bool { return l.Goodput.Value > 0 && (l.A == a && l.B == b || l.A == b && l.B == a) })
	if i < 0 {
		return 0
	}
	return c.in.Links[i].Goodput.Value
}
