package fleet

import (
	"math/rand/v2"
	"slices"
	"time"

	"tandem/internal/routing"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// PlacePooled is Place for inputs to embed or rerank. r needs only Tokens, Exclude and Job.
func (rt *Router) PlacePooled(m reports.Target, r scheduler.Request) (scheduler.Decision, Reservation, error) {
	now, key := time.Now(), pooledKey(m.Key())
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.placed++
	r.Model, r.Pooled, r.Begun, r.Number, r.Seed = m.Name, true, true, rt.placed, rand.Uint64()
	r.Keyed = r.Job == nil // a full engine decides whether a short job may pass
	r.Home = rt.homes.Of(m.Digest)
	state := rt.stateLocked(m, now)
	state.Transfers = false
	for _, node := range state.Nodes {
		v := rt.mu.views[node.ID]
		l := v.model(m, node.ID == state.Entry)
		if l == nil {
			continue
		}
		known := &node.Models[len(node.Models)-1]
		if card := reports.CardOf(v.cards, l.Name); slices.Contains(card.Capabilities, "completion") {
			r.Home = nil // it is that of the engine that generates
			*known = embeddingEngine(*known, l.Digest, max(card.Memory, card.Size), node.Memory)
		}
		known.Sent, known.SentTokens = rt.mu.replicas.Unreported(routing.Replica{Node: node.ID, Model: key})
		expectLoad(known, l)
	}
	d, err := rt.policy(state, r)
	if err != nil {
		return d, Reservation{}, rt.explainUnknownLocked(m, err)
	}
	return d, rt.reserveLocked(d.Node, key, routing.Placement{Tokens: r.Tokens}, now), nil
}

// pooledKey is the routing table's name for the embedding and reranking requests of a model.
func pooledKey(model string) string { return model + " pooled" }

// embeddingEngine describes the second engine with which a generating model embeds. Reports show
// it only as a resident.
func embeddingEngine(chat scheduler.Model, digest string, bytes int64, memory scheduler.Memory) scheduler.Model {
	m := scheduler.Model{Name: chat.Name, Ready: chat.Ready, Faults: chat.Faults, LoadAge: chat.LoadAge, PrefillRate: chat.PrefillRate}
	i := slices.IndexFunc(memory.Residents, func(r scheduler.Occupant) bool { return r.Digest == digest && r.Kind == scheduler.OccupantEmbeddings })
	switch {
	case i < 0 && memory.GPUBytes > 0:
		m.LoadMs, m.Evicts = scheduler.EstimatedLoadMs(bytes), memory.Displaced(0, bytes)
	case i < 0:
		m.LoadMs, m.Evicts = scheduler.EstimatedLoadMs(bytes), memory.Displaced(bytes, 0)
	case memory.Residents[i].Busy:
		m.Queued = 1
	}
	return m
}

// expectLoad counts a model as loading once a request for it is on its way, before a report shows it.
// That does not hold for an engine that is about to be unloaded.
func expectLoad(m *scheduler.Model, reported *reports.ModelLoad) {
	if m.LoadMs > 0 && m.Sent > 0 && !(reported.Loaded && reported.LoadMs > 0) {
		m.Loading, m.Evicts = true, nil
	}
}

// PlaceUpstream asks the scheduler to choose among upstream servers and, unless m is nil, the
// nodes that have m. Each of those is taken to hold cached, since they share their KV. It reserves
// nothing: a request for which a node wins is placed anew, by its tokens.
func (rt *Router) PlaceUpstream(servers []scheduler.Node, m *reports.Target, cached scheduler.Holding, r scheduler.Request) (scheduler.Decision, error) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	s := rt.emptyStateLocked()
	if m != nil {
		now := time.Now()
		s = rt.stateLocked(*m, now)
		r.Queues = append(rt.withTrafficLocked(r.Queues, s, *m, now), r.Queues...)
		rt.allowGrowthLocked(s, *m, r.Tokens+r.Expected)
		for _, node := range s.Nodes {
			cached.Node = node.ID
			r.Holdings = append(r.Holdings, cached)
		}
	}
	s.Transfers, s.Nodes = false, append(s.Nodes, servers...)
	rt.placed++
	r.Number, r.Seed = rt.placed, rand.Uint64()
	return rt.policy(s, r)
}
