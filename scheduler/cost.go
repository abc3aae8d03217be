package scheduler

import (
	"math"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

// The cost of a request on a node is a sum of milliseconds. Score has a field for each term.
//
//	cost = queue + forward + fetch + prefill    the time to the first token (TTFT)
//	     + decode                               its own response
//	     + later                                the later turns of its conversation
//	     + harm + others + evict                what other requests lose
//	     + copy + role                          biases
//
//	queue    waking the node, loading the model, and the prefills or the wait for a slot before it
//	forward  the round trip from the entry node
//	fetch    restoring cached KV from RAM or disk, or getting it from a peer (way.go)
//	prefill  the tokens that are still missing
//	decode   response tokens × the time between tokens × Tuning.DecodeWeight (weigh)
//	later    how much longer those take than on the best node for them (conversation.go)
//	harm     interference with running responses, and the wait of future requests (late.go)
//	others   interference with other models on the machine (others.go)
//	evict    reloading the models that a load displaces, by their demand, and then this one (residents.go)
//	copy     a credit for a copy of a popular prefix, or a charge for one of a conversation (late.go)
//	role     a surcharge on a node that is planned for prefill
//
// Example: a prompt has 10,000 tokens, and 200 are expected in the response. Both nodes prefill 1,000
// tokens/s, and decode a token in 20 ms alone and in 25 ms beside another. KV cannot move. The entry
// node, desk, has 8,000 of the tokens in its engine and is decoding one response. attic is idle.
//
//	         desk                                           attic
//	forward                                           0                       1
//	prefill  2,000 tokens                         2,000     10,000 tokens    10,000
//	decode   200 × 25 × 0.3                       1,500     200 × 20 × 0.3    1,200
//	harm     100 × (25 − 20) × 0.3                  150
//	         half of the prefill × 0.3              300
//	cost                                          3,950                      11,201

// costs is the working state of one decision.
type costs struct {
	s     *State
	r     *Request
	field []candidate // all eligible nodes
	nodes []candidate // those that are scored; nil: not determined yet
	links links
	held  []int32 // by index in State.Nodes: 1 + the index in Request.Holdings, or 0

	// The rest is computed on first use, since most decisions need none of it.
	peers     peers
	residency Residency
	usual     float64 // see usualStreams; negative: not computed yet
	median    known
	medianIs  bool

	scratch plans // of the node that was scored last
}

func newCosts(s *State, r *Request, nodes []candidate) *costs {
	c := &costs{s: s, r: r, nodes: nodes, field: nodes, usual: -1, held: make([]int32, len(s.Nodes))}
	lookup := newNodeLookup(s)
	at := -1
	for i := range r.Holdings {
		ok := false
		if at, ok = lookup.after(at, r.Holdings[i].Node); ok {
			c.held[at] = int32(i + 1)
		}
	}
	c.links = newLinks(s, lookup)
	return c
}

// holding is what the node at an index has cached of the prompt.
func (c *costs) holding(at int) *Holding {
	if i := c.held[at]; i > 0 {
		return &c.r.Holdings[i-1]
	}
	return &noHolding
}

var noHolding Holding

// all scores c.nodes, in their order.
func (c *costs) all() []Score {
	scores := make([]Score, len(c.nodes))
	for i := range c.nodes {
		scores[i] = c.score(c.nodes[i])
		scores[i].plans = nil // the next node reuses them
	}
	return scores
}

// score computes the terms that depend on one node alone.
func (c *costs) score(n candidate) Score {
	k := c.known(n)
	s := Score{Node: n.node.ID, Guessed: k.guessed, wakeMs: n.node.WakeMs, loadMs: max(0, n.model.LoadMs)}

	// The prompt: first from the node's own cache, then with a peer's help if that is faster.
	c.restore(&s, n, &k, c.holding(n.at))
	s.PrefillMs = n.model.prefillMs(k.rate, s.Cached, c.r.Tokens)
	harmOfWay := c.chooseWay(&s, n, &k)
	s.QueueMs = c.queueMs(n, &k)
	s.ForwardMs = k.rttMs
	s.firstMs = s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs + c.besides(&s, n, &k)

	// The response, and the effects on other requests.
	c.decode(&s, n.model, &k)
	s.HarmMs += harmOfWay + c.futureWaitMs(&s, n, &k)
	s.CopyMs = c.copyMs(&s, n, &k)
	if n.node.Role == member.Prefill {
		s.RoleMs = c.s.Tuning.RoleShare * (s.PrefillMs + s.DecodeMs)
	}
	evicted := c.eviction(n)
	s.EvictMs = evicted.Ms
	s.Evicts = evicted.String()

	s.Cost = s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs + s.DecodeMs + s.HarmMs + s.CopyMs + s.RoleMs + s.OthersMs + s.EvictMs
	return s
}

// restore counts the node's own cached prefix. Like the engine, it restores from a tier only if that is
// faster than prefill.
func (c *costs) restore(s *Score, n candidate, k *known, h *Holding) {
	s.predicted = c.r.chainTokens(h.Predicted)
	s.Cached = c.r.chainTokens(h.Resident + h.Predicted)
	fromTier := func(blocks int, rate float64) int {
		tokens := min(blocks*c.r.BlockTokens, c.r.Tokens-1-s.Cached)
		ms := float64(tokens*c.r.BytesPerToken) / rate * 1000
		if tokens <= 0 || ms >= n.model.prefillMs(k.rate, s.Cached, s.Cached+tokens) {
			return 0
		}
		s.Cached += tokens
		s.FetchMs += ms
		return tokens
	}
	s.fromRAM = fromTier(h.FromRAM, k.ram)
	s.fromDisk = fromTier(h.FromDisk, k.disk)
}

// queueMs is the time until the node begins with the prompt.
func (c *costs) queueMs(n candidate, k *known) float64 {
	m, q := n.model, c.r.queue(n.node.ID)
	ms := m.waitingMs(k.rate, max(int(k.waiting)+m.SentTokens+q.Tokens, 0))
	busy := k.running + k.queued + float64(m.Sent+q.Requests)
	if c.r.Pooled { // the engine alternates between jobs, and a short one passes a long one
		ms = min(max(k.waiting+float64(m.SentTokens), busy*float64(c.r.Tokens)/2), busy*float64(c.r.Tokens)) / k.rate * 1000
	} else if slots := float64(c.slots(n)); busy >= slots {
		turnMs := c.slotMs(k) / slots
		firstMs := max(turnMs, q.Stalled.Seconds()*1000) // responses that have run for long tend to go on
		ms = max(ms, firstMs+(busy-slots)*turnMs)
	}
	if m.Crowded {
		ms += c.placeMs(n)
	}
	return ms + n.node.WakeMs + max(0, m.LoadMs)
}

// decode counts the response, and what it and its prefill take from the running ones.
func (c *costs) decode(s *Score, m *Model, k *known) {
	if c.r.Pooled {
		return
	}
	streams, tokens := k.streams(m), float64(c.r.Expected)
	after := c.weigh(paceAt(k.decode, streams+1))
	s.DecodeMs = tokens * after
	if streams <= 0 {
		return
	}
	before := c.weigh(paceAt(k.decode, streams))
	remaining := streams * tokens / 2 // on average, a running response is half done
	s.HarmMs = remaining*(after-before) + c.stallMs(streams, s.PrefillMs)
}

// weigh is what a time between tokens counts: little up to the target, and fully beyond it.
func (c *costs) weigh(ms float64) float64 {
	t := &c.s.Tuning
	return t.DecodeWeight*min(ms, t.ITLMs) + max(0, ms-t.ITLMs)
}

// stallMs is the weighted loss of some streams to a prefill, which takes half of each step.
func (c *costs) stallMs(streams, prefillMs float64) float64 {
	return streams * prefillMs / 2 * c.s.Tuning.DecodeWeight
}

// interferenceMs is stallMs for a prefill that may outlast the present streams. They end after about
// one slot time, and the cluster's usual number follows, so a briefly idle node does not look free.
func (c *costs) interferenceMs(n candidate, k *known, streams, prefillMs float64) float64 {
	usual := 0.0
	if n.node.Role != member.Prefill {
		usual = min(c.usualStreams(), float64(max(n.model.Slots, 1)-1))
	}
	if slotTimes := prefillMs / max(c.slotMs(k), 1); slotTimes >= 1e-6 {
		streams = usual + (streams-usual)*(1-math.Exp(-slotTimes))/slotTimes
	}
	return c.stallMs(streams, prefillMs)
}

// usualStreams is the mean number of running requests on the nodes that decode.
func (c *costs) usualStreams() float64 {
	if c.usual >= 0 {
		return c.usual
	}
	running, nodes := 0, 0
	for i := range c.s.Nodes {
		n := &c.s.Nodes[i]
		if m := n.model(c.r.Model); m != nil && presence.Of(n.State).TakesRequests && n.Role != member.Prefill {
			running += m.Running
			nodes++
		}
	}
	c.usual = float64(running) / float64(max(nodes, 1))
	return c.usual
}

// offRoleMs is the surcharge for a prefill on a node that is planned for decoding.
func (c *costs) offRoleMs(n *Node, prefillMs float64) float64 {
	if n.Role != member.Decode {
		return 0
	}
	return c.s.Tuning.RoleShare * prefillMs
}
