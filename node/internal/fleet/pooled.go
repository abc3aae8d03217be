package fleet

import (
	"math/rand/v2"
	"slices"
	"time"

	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// PlacePooled is Place for inputs to embed or rerank. r needs only Tokens, Exclude and Job.
func (fl *Fleet) PlacePooled(m runner.Target, r scheduler.Request) (scheduler.Decision, Reservation, error) {
	now, key := time.Now(), pooledKey(m.Key())
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.placed++
	r.Model, r.Pooled, r.Begun, r.Number, r.Seed = m.Name, true, true, fl.mu.placed, rand.Uint64()
	r.Keyed = r.Job == nil // a full engine decides whether a short job may pass
	r.Home = fl.mu.homes.Of(m.Digest)
	state := fl.stateLocked(m, now)
	state.Transfers = false
	for _, node := range state.Nodes {
		v := fl.mu.views[node.ID]
		l := v.model(m, node.ID == state.Entry)
		if l == nil {
			continue
		}
		known := &node.Models[len(node.Models)-1]
		if card := v.card(l.Name); slices.Contains(card.Capabilities, "completion") {
			r.Home = nil // it is that of the engine that generates
			*known = embeddingEngine(*known, l.Digest, max(card.Memory, card.Size), node.Memory)
		}
		known.Sent, known.SentTokens = fl.mu.ledger.Sent(node.ID, key)
		expectLoad(known, l)
	}
	d, err := fl.mu.policy(state, r)
	if err != nil {
		return d, Reservation{}, fl.explainUnknownLocked(m, err)
	}
	return d, fl.reserveLocked(d.Node, key, r.Tokens, now), nil
}

// pooledKey is the ledger's name for the embedding and reranking requests of a model.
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
func expectLoad(m *scheduler.Model, reported *ModelLoad) {
	if m.LoadMs > 0 && m.Sent > 0 && !(reported.Loaded && reported.LoadMs > 0) {
		m.Loading, m.Evicts = true, nil
	}
}
