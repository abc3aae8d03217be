package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/sharing"
)

// helpersCompared bounds the idle nodes for which a shared prefill is planned.
const helpersCompared = 16

// Share is a plan to share a prefill with an idle node, which computes the first layers.
type Share struct {
	Helper member.ID
	sharing.Plan
}

// share adds the shared prefill to the ways of a node that has been chosen, and returns a plan for each
// possible helper, the best first. It has no say in that choice, since any other request ends it.
// short has the plans that only a benchmark would choose.
func (c *costs) share(n candidate, ways *plans) (all, short []Share) {
	if !c.s.Transfers || !c.byCost() || c.r.BlockTokens <= 0 || c.r.Pooled || !c.isFreeToShare(n) {
		return nil, nil
	}
	list := ways.list[:ways.n]
	base := list[0] // which supplies the cached part
	if base.Kind == Remote {
		base = slices.MinFunc(list[1:], func(a, b plan) int { return cmp.Compare(a.Ms, b.Ms) })
	}
	for i, compared := 0, 0; i < len(c.s.Nodes) && compared < helpersCompared; i++ {
		helper := c.candidateAt(i)
		if i == n.at || !c.isFreeToShare(helper) || !c.mayAssist(helper) || helper.model.LoadMs > 0 {
			continue
		}
		compared++
		prefill := c.helpOffer(n, helper, &base).prefill()
		if p, ok := prefill.Plan(); ok {
			all = append(all, Share{helper.node.ID, p})
		} else if p, ok := prefill.PlanAtAnyCost(); ok {
			short = append(short, Share{helper.node.ID, p})
		}
	}
	if len(all) == 0 {
		return nil, short
	}
	slices.SortFunc(all, func(a, b Share) int { return cmp.Or(cmp.Compare(a.Ms, b.Ms), compareIDs(a.Helper, b.Helper)) })
	base.Way = Way{Kind: Shared, From: all[0].Helper, Ms: base.getMs + all[0].Ms}
	ways.add(base)
	if sharing.Pays(base.Ms, list[0].Ms) {
		copy(ways.list[1:], list)
		ways.list[0] = base
	}
	return all, short
}

// isFreeToShare reports whether a node is able, measured and idle.
func (c *costs) isFreeToShare(n candidate) bool {
	m, t := n.model, &c.s.Tuning
	return m != nil && m.Sharing.Layers > 0 && m.LoadAge <= t.LoadStale && m.PrefillRate.fresh(t.RateStale) &&
		!slices.ContainsFunc(n.node.Models, func(m Model) bool { return m.Running+m.Queued+m.Sent > 0 })
}

// helpOffer describes what is left after a way. The helper needs the tokens before that too. It
// restores those that it has, and fetches or computes the others.
func (c *costs) helpOffer(n, helper candidate, base *plan) helpOffer {
	k := c.known(helper)
	var own Score
	c.restore(&own, helper, &k, c.holding(helper.at))
	wait := own.FetchMs
	if missing := base.tokens - own.Cached; missing > 0 {
		wait += min(helper.model.prefillMs(k.rate, own.Cached, base.tokens), c.moveMs(helper, n.at, missing/c.r.BlockTokens, &k))
	}
	link := c.links.measured(n.at, helper.at) // an assumed rate could be ten times too high
	return helpOffer{owner: n.model, helper: helper.model, decodesOnly: helper.node.decodesOnly(), cached: base.tokens, tokens: c.r.Tokens,
		rowBytes: c.r.BytesPerToken, stateBytes: c.r.StateBytes, waitMs: wait + link.rttMs, goodput: link.goodput}
}

// helpOffer is a node that might share the prefill of a prompt. The router describes a loaded model and a
// real prompt. The planner describes the model as it would be loaded, and the average prompt.
type helpOffer struct {
	owner, helper        *Model
	decodesOnly          bool    // the helper's fixed role
	cached, tokens       int     // of the prompt
	rowBytes, stateBytes int     // see Request.BytesPerToken
	waitMs               float64 // until the helper has the cached part
	goodput              float64 // 0: not measured
}

// prefill is the one answer to whether a node can help with a prefill. If it cannot, the result has no plan.
func (o helpOffer) prefill() sharing.Prefill {
	owner, helper := o.owner, o.helper
	measured := owner.PrefillRate.Value > 0 && helper.PrefillRate.Value > 0
	if !measured || o.decodesOnly || o.tokens >= helper.Context || helper.strange(owner) {
		return sharing.Prefill{}
	}
	return sharing.Prefill{Engine: owner.Sharing.With(helper.Sharing), Tokens: o.tokens - o.cached, RowBytes: o.rowBytes, StateBytes: o.stateBytes,
		OwnMs: o.aloneMs(owner), HelperMs: o.aloneMs(helper), WaitMs: o.waitMs, Goodput: o.goodput}
}

func (o helpOffer) aloneMs(m *Model) float64 {
	return m.prefillMs(m.PrefillRate.Value, o.cached, o.tokens)
}

func (s *State) sharedSource(r *Request, p *plan) string {
	text := fmt.Sprintf("prefill shared with %s (about %s)", s.name(p.From), latency(p.Ms))
	if p.fetch.Blocks == 0 {
		return text
	}
	return fmt.Sprintf("%d tokens fetched from %s, %s", p.fetch.Blocks*r.BlockTokens, s.name(p.fetch.From), text)
}
