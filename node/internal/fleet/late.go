package fleet

import (
	"math/rand/v2"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// Turnover follows when the nodes with one model last freed a slot. The zero value is ready.
type Turnover struct {
	nodes map[member.ID]lastTurn
}

type lastTurn struct {
	at      time.Time
	tickets []uint64 // of the latest report
}

// Stalls updates t from the reports, and returns for how long each node with the model loaded has had
// all its slots taken without freeing one. open is false while all other nodes are stalled.
func (rt *Router) Stalls(m runner.Target, t *Turnover) (stalls map[member.ID]time.Duration, open bool) {
	now, self := time.Now(), member.ID(rt.env.ID)
	rt.mu.Lock()
	defer rt.mu.Unlock()
	before := t.nodes
	t.nodes, stalls = map[member.ID]lastTurn{}, map[member.ID]time.Duration{}
	for id, v := range rt.mu.views {
		l := v.model(m, id == self)
		if l == nil || !l.Loaded {
			continue
		}
		last, known := before[id]
		ended := slices.ContainsFunc(last.tickets, func(ticket uint64) bool { return !slices.Contains(l.Tickets, ticket) })
		turned := ended || l.Running+l.Queued < l.Slots
		if turned || !known {
			last.at = now
		}
		t.nodes[id], stalls[id] = lastTurn{last.at, l.Tickets}, now.Sub(last.at)
		open = open || turned && id != self
	}
	return stalls, open
}

// Queued is a request that waits for a slot on this node.
type Queued struct {
	Tokens, Limit int               // of the prompt and of the response
	Blocks        *kvcache.Sequence // nil: it does not use the prefix cache
	Exclude       []member.ID
	Queues        []scheduler.Queue
}

// Move returns the node to which a queued request should move, or "".
func (rt *Router) Move(m runner.Target, q Queued) member.ID {
	now := time.Now()
	r := scheduler.Request{Model: m.Name, Tokens: q.Tokens, Expected: min(q.Limit, expectedMax), Exclude: q.Exclude, Queues: q.Queues, Seed: rand.Uint64()}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	r.Home = rt.homes.Of(m.Digest)
	if b := q.Blocks; b != nil {
		r.BlockTokens, r.BytesPerToken, r.StateBytes = b.Model.BlockTokens, b.Model.Shape.Bytes(), b.Model.StateBytesAt(len(b.Prompt))
		r.Holdings = rt.restorableLocked(rt.mu.index.Match(b.IDs, now), b.Checkpoints())
	}
	state := rt.stateLocked(m, now)
	rt.reserveCheckpointsLocked(state, r, q.Blocks != nil && q.Blocks.Model.Whole())
	return scheduler.Move(state, r)
}

// PlacesLate reports whether requests may be held or moved. The presets for comparison decide once.
func (rt *Router) PlacesLate() bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.settings.late
}

// AllBut lists the known nodes except one.
func (fl *Fleet) AllBut(node member.ID) (others []member.ID) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id := range fl.mu.views {
		if id != node {
			others = append(others, id)
		}
	}
	return others
}
