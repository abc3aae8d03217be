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
func (c *cluster) needsHelper(m *clusterModel, set replicaSet, n *site) bool {
	e := c.expectation(m.digest)
	if len(set.replicas) != 1 || m.demand < capacity.ExpectedDemand || e.Recent.Requests < helperRequests {
		return false
	}
	owner := c.node(set.replicas[0])
	own := cmp.Or(owner.file(m.digest), &ClusterFile{})
	if !owner.Shares || !n.Shares || owner.Engine != n.Engine {
		return false
	}
	tokens := int(e.Recent.PromptTokens / e.Recent.Requests)
	offer := helpOffer{owner: &own.Speed, helper: n.asHelper(m, &own.Speed, set.gpuOnly), decodesOnly: n.DecodeOnly, cached: tokens - e.newTokens(), tokens: tokens,
		rowBytes: own.RowBytes, stateBytes: own.StateBytes, goodput: c.goodput(owner.ID, n.ID)}
	offer.waitMs = float64(min(offer.cached, e.newTokens())*own.RowBytes) / max(offer.goodput, 1) * 1000 // it fetches the last turn
	plan, ok := offer.prefill().Plan()
	aloneMs := offer.aloneMs(offer.owner)
	return ok && sharing.Pays(plan.Ms, aloneMs) && aloneMs-plan.Ms >= helperSavesMs
}

// asHelper predicts what the router would know of a model once it is loaded here. What the node cannot
// tell yet is taken from the model's owner, and the speed only if both use the same kind of device.
func (n *site) asHelper(m *clusterModel, owner *Model, ownerOnGPU bool) *Model {
	f := n.file(m.digest)
	if f == nil { // only the file would show whether the node spreads it over its GPUs
		f = &ClusterFile{Speed: Model{Context: owner.Context}, NoSharing: n.SeveralGPUs}
	}
	helper := f.Speed
	if helper.PrefillRate.Value <= 0 && n.placement(m, PlacedReplica).onGPU() == ownerOnGPU {
		helper.PrefillRate, helper.PrefillContext = owner.PrefillRate, owner.PrefillContext
	}
	if f.Slots == 0 { // it is not loaded
		helper.Sharing, helper.KV = owner.Sharing, owner.KV
	}
	if f.NoSharing || f.Stopped {
		helper.Sharing = sharing.Engine{}
	}
	return &helper
}

// goodput is 0 if the link was not measured.
func (c *cluster) goodput(a, b member.ID) float64 {
	i := slices.IndexFunc(c.in.Links, func(l Link) bool { return l.Goodput.Value > 0 && (l.A == a && l.B == b || l.A == b && l.B == a) })
	if i < 0 {
		return 0
	}
	return c.in.Links[i].Goodput.Value
}
