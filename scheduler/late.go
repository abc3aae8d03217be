package scheduler

import (
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// Queue is what the caller knows of a node's queue beyond its load report, for one request.
type Queue struct {
	Node member.ID
	// Requests and Tokens are added to the reported work. They count requests that will get there
	// first, and are negative for reported ones that this request will not wait for.
	Requests, Tokens int
	// Stalled is for how long none of its slots has been freed.
	Stalled time.Duration
	// Arrivals is the recent number of requests per second, and Busy the share of the time that
	// their prefill took. Both leave out requests that arrived while no other was running.
	Arrivals, Busy float64
	// Popular is the length in tokens of a prefix of the request with which many conversations begin.
	// It is for a server whose Holding has no Uses.
	Popular int
}

const (
	// blockedShare of the requests that arrive during a prefill wait for it; the others go elsewhere.
	blockedShare = 0.4
	// stalledShare of the time that a stalled response keeps its slot is another request's wait.
	stalledShare = 0.25
	// copyWeight is how many requests pay for, or gain from, a second copy of some KV at full load.
	copyWeight = 2
	// displacedShare of the KV that a fetch displaces from a busy node's cache has to be computed again.
	displacedShare = 0.3
	// popularMsMax bounds what one request pays for such a copy.
	popularMsMax = 5000.0
	// moveGainMs is the least gain for which a queued request moves. Reports are about that old.
	moveGainMs = 200.0
)

// queue is the entry of Request.Queues for a node, or the zero value.
func (r *Request) queue(node member.ID) Queue {
	for _, q := range r.Queues {
		if q.Node == node {
			return q
		}
	}
	return Queue{}
}

// futureWaitMs is the waiting that a prefill causes on a server with recent traffic: to the requests
// that arrive meanwhile, and to those that need the slots of the responses that it stalls.
func (c *costs) futureWaitMs(s *Score, n candidate, k *known) float64 {
	q := c.r.queue(n.node.ID)
	if q.Arrivals == 0 {
		return 0
	}
	arriving := blockedShare * q.Arrivals * (s.QueueMs + s.PrefillMs) / 1000
	slotsHeld := stalledShare * k.running
	return (arriving/2 + slotsHeld) * s.PrefillMs
}

// copyMs is the effect on other requests of computing tokens that another server has. A second copy
// of a conversation takes time from them. One of a popular prefix lets an idle server relieve a busy
// one, which no single request would pay for.
func (c *costs) copyMs(s *Score, n candidate, k *known) float64 {
	busiest, longest := 0.0, 0
	for _, q := range c.r.Queues {
		busiest = max(busiest, min(q.Busy, 1))
	}
	if busiest == 0 {
		return 0
	}
	q := c.r.queue(n.node.ID)
	for _, h := range c.r.Holdings {
		longest = max(longest, c.r.chainTokens(h.Run))
		if h.Uses > conversationUses {
			q.Popular = max(q.Popular, c.r.chainTokens(h.Run))
		}
	}
	busy := min(q.Busy, 1)
	conversation := n.model.prefillMs(k.rate, max(s.Cached, q.Popular), longest)
	popular := min(n.model.prefillMs(k.rate, s.Cached, q.Popular), popularMsMax)
	return copyWeight * (busy*conversation - (busiest-busy)*popular)
}

// displacedMs is the prefill that a node is expected to repeat because it has fetched some tokens.
func (c *costs) displacedMs(n candidate, k *known, from, to int) float64 {
	return displacedShare * min(c.r.queue(n.node.ID).Busy, 1) * n.model.prefillMs(k.rate, from, to)
}

// slots is how many requests a node can run at once if this one is the last. If it does not fit into
// a shared pool, it waits for another to end as it would for a slot. A resident prefix is taken to be
// that of a running request, whose rows it shares.
func (c *costs) slots(n candidate) int {
	m := n.model
	if m.SharesKV {
		shared := min(c.r.chainTokens(c.holding(n.at).Resident), m.Active)
		if c.r.Tokens-shared+m.SentTokens+max(c.r.queue(n.node.ID).Tokens, 0) > m.KVFree {
			return max(min(m.Slots, m.Running+m.Sent), 1)
		}
	}
	return max(m.Slots, 1)
}

// slotsTaken reports whether the request would have to wait for a slot.
func (c *costs) slotsTaken(n candidate) bool {
	return n.model.Running+n.model.Queued+n.model.Sent+c.r.queue(n.node.ID).Requests >= c.slots(n)
}

// Move reconsiders a request that waits for a slot on s.Entry, and returns the node to which it
// should move, or "". r.Queues must take the request itself, and those behind it, off that node.
// Only nodes that are awake and have the model loaded are considered, so a move never evicts. One
// whose slots are taken too must halve the cost.
func Move(s State, r Request) member.ID {
	s.Tuning = s.Tuning.filled()
	if r.Expected <= 0 {
		r.Expected = capacity.ResponseTokens
	}
	s.Nodes = withoutQueueLimit(s.Nodes, s.Entry)
	r.Holdings = withoutPredictions(r.Holdings) // they may be of this very request
	f, err := candidates(&s, &r)
	if err != nil || f.marked {
		return ""
	}
	c := newCosts(&s, &r, f.nodes)
	c.nodes = slices.DeleteFunc(slices.Clone(f.nodes), func(n candidate) bool {
		return n.node.State != member.Alive || !n.model.resident()
	})
	c.shorten()
	here := slices.IndexFunc(c.nodes, func(n candidate) bool { return n.node.ID == s.Entry })
	if here < 0 {
		return ""
	}
	scores := c.all()
	floor := decodeFloor(scores)
	stay := s.handicapped(&scores[here], floor)
	to, least := member.ID(""), stay
	for i, n := range c.nodes {
		cost := s.handicapped(&scores[i], floor)*(1+s.Tuning.Hysteresis) + moveGainMs
		if c.slotsTaken(n) {
			cost *= 2
		}
		if cost < least {
			to, least = n.node.ID, cost
		}
	}
	return to
}

// withoutQueueLimit returns the nodes with one whose queue is never full: a request that is in it
// already cannot be refused.
func withoutQueueLimit(nodes []Node, id member.ID) []Node {
	nodes = slices.Clone(nodes)
	for i := range nodes {
		if nodes[i].ID != id {
			continue
		}
		nodes[i].Mark, nodes[i].Models = Mark{}, slices.Clone(nodes[i].Models)
		for k := range nodes[i].Models {
			nodes[i].Models[k].QueueMax = 0
		}
	}
	return nodes
}

// withoutPredictions returns holdings with only the blocks that their nodes have announced.
func withoutPredictions(holdings []Holding) []Holding {
	holdings = slices.Clone(holdings)
	for i := range holdings {
		h := &holdings[i]
		h.Run, h.Predicted = h.Run-h.Predicted, 0
	}
	return holdings
}
