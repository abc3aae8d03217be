package simulation

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	// firstTrialSeed is the first whose schedule has trials of layouts.
	firstTrialSeed = 4001
	// trialLimit is that of the product, with the load that follows it.
	trialLimit = 12 * time.Minute
	// trialMeasured counts the trials that got as far as a second layout.
	trialMeasured = "trial-of-a-second-layout"
)

// addTrials starts a trial shortly before a quarter of the steps, so that faults and requests meet it.
func (g *generator) addTrials(seed uint64) {
	if seed < firstTrialSeed {
		return
	}
	g.Rand = rand.New(rand.NewPCG(seed, 403))
	chats := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Imported })
	for _, e := range g.events {
		if g.oneIn(4) {
			g.now = max(0, e.at-g.between(0, 40*time.Second))
			g.at(0, Step{Do: TryLayouts, Node: g.node(), Model: pick(g, chats).Name})
		}
	}
}

// tryLayouts runs `tandem bench --layouts`. It may be refused or interrupted, but must end, and excuses no failure.
func (w *world) tryLayouts(n *host, m *model) {
	if !w.responsive(n) {
		return
	}
	defer w.beginDemand(false)()
	ctx, cancel := context.WithTimeout(context.Background(), trialLimit)
	defer cancel()
	r := n.call(ctx, http.MethodPost, ownerKey, "/admin/bench/layouts", object{"model": m.Name})
	last := string(r.body)
	last = last[max(0, strings.LastIndex(last, "data: ")):]
	w.house.Notef("%s tried the layouts of %s: %d %s", n.plan.Name, m.Name, r.status, last)
	if ctx.Err() != nil {
		w.violate(RequestsEnd, "a trial on %s has not ended after %v", n.plan.Name, trialLimit)
	}
	if strings.Count(last, `"measured"`) > 1 {
		w.count(trialMeasured)
	}
}
