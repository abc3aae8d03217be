package scheduler

import (
	"cmp"
	"math"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/presence"
)

// A conversation stays with its KV, so placing one turn also places the next ones. The term "later"
// prices them:
//
//	later = turns × (the time of a turn on this node − that on the best node)
//	turn  = (prefill + decode) × (1 + 2 × neighbours × slowdown) + swap
//
// Neighbours are the other requests that usually run on the node. Each slows the turn down, and is
// slowed down as much, hence the 2. If the best node can prefetch the KV while the conversation goes on,
// only the turns until then count. Where a load would displace a model in use, the two take turns: swap
// is both their loads. Their requests need not overlap for that.
//
// Example: two agents share a node, and an equal one is idle. A turn prefills for 3 s and decodes for 7 s.
// A neighbour stalls it while it prefills, which is 0.3 of the time, and its stream adds 0.1: a turn costs
// 10 s × (1 + 2 × 0.4) = 18 s instead of 10 s. With 6 turns to come, staying costs 48 s more.

// Conversation is what the entry node knows of the conversation that a request begins or continues.
// The zero value means a request without later turns.
type Conversation struct {
	Turns      int       // before this request
	LaterTurns float64   // expected after it
	TurnTokens int       // that a turn adds to the prompt; 0: a typical number
	Others     int       // live conversations besides this one
	Node       member.ID // that served the last turn
	// Neighbours is how many other requests have usually been running on each node. It carries on the
	// last turn's Decision.Neighbours.
	Neighbours map[member.ID]float64
	// MayPrefetch says that the caller will carry out Decision.Prefetch.
	MayPrefetch bool
}

const (
	// neighbourSamples is about how many turns the average number of neighbours covers. One request in so
	// many is a coincidence, and counts nothing.
	neighbourSamples = 4
	coincidence      = 1.0 / neighbourSamples
	// crowdedAbove is the number of live conversations for each node above which later turns do not count.
	// No node stays idle then, and the terms of late.go balance the load.
	crowdedAbove = 1.5
	// prefetchWeight is what the time of an idle node counts, against that of a waiting request.
	prefetchWeight = 0.25
)

// outlook is what later turns would meet on one node.
type outlook struct {
	prefillMs, decodeMs float64 // of a turn that runs alone
	neighbours          float64
	slowdown            float64 // by each neighbour
	evictMs             float64 // the part of the term "evict" for models that are expected back
	swapMs              float64 // of a turn, beyond its share of evictMs
	open                bool    // the node is awake and meant to decode, and its GPU is not taken
}

func (o *outlook) turnMs() float64 {
	return (o.prefillMs+o.decodeMs)*(1+2*o.neighbours*o.slowdown) + o.swapMs
}

// requests is how many a node has besides this one, for any model.
func (c *costs) requests(n candidate) float64 {
	k := c.known(n)
	count := max(0, k.running+k.queued+float64(n.model.Sent+c.r.queue(n.node.ID).Requests))
	for i := range n.node.Models {
		if m := &n.node.Models[i]; m != n.model && c.busyMs(m) > 0 {
			count += float64(m.Running + m.Queued + m.Sent)
		}
	}
	return count
}

// neighbours is the value of Decision.Neighbours: the averages, with this request's sample.
func (c *costs) neighbours() map[member.ID]float64 {
	v := &c.r.Conversation
	if c.r.Pooled || v.Neighbours == nil && v.LaterTurns == 0 {
		return nil
	}
	weight := 1 / min(float64(v.Turns)+2, neighbourSamples) // a first sample counts half
	averages := make(map[member.ID]float64, len(c.nodes))
	for _, n := range c.nodes {
		before := v.Neighbours[n.node.ID]
		averages[n.node.ID] = before + weight*(c.requests(n)-before)
	}
	return averages
}

// lasting is the part of an average of neighbours that is no coincidence.
func lasting(average float64) float64 { return max(0, average-coincidence) / (1 - coincidence) }

// outlooks describes later turns on each of c.nodes.
func (c *costs) outlooks(scores []Score, averages map[member.ID]float64) []outlook {
	v := &c.r.Conversation
	added := v.TurnTokens
	fill(&added, capacity.TurnPrefill)
	all := make([]outlook, len(c.nodes))
	prefillMin, decodeMin := math.Inf(1), math.Inf(1)
	for i, n := range c.nodes {
		k, o := c.known(n), &all[i]
		o.prefillMs = n.model.prefillMs(k.rate, c.r.Tokens, c.r.Tokens+added)
		if s := &scores[i]; s.remoteGain > 0 && added >= c.s.Tuning.FetchTokens { // the same peer will prefill those too
			peer := c.candidateAt(c.s.indexOf(s.source))
			peerMs := peer.model.prefillMs(c.known(peer).rate, c.r.Tokens, c.r.Tokens+added)
			// What the peer has cached shortens only this prompt, and its other requests delay the later ones.
			waitMs := max((1-s.remoteGain)*o.prefillMs, peerMs) * (1 + lasting(averages[peer.node.ID]))
			o.prefillMs = min(o.prefillMs, waitMs+peerMs) // the wait, and the time that it takes from the peer
		}
		o.decodeMs = float64(c.r.Expected) * paceAt(k.decode, 1)
		evicted := c.eviction(n)
		o.evictMs = evicted.WantedMs
		o.swapMs = max(0, evicted.swapMs-o.evictMs/v.LaterTurns)
		takesTurns := evicted.swapMs > 0 || n.model.Crowded
		o.open = !n.model.GPUTaken && presence.Of(n.node.State).TakesRequests && n.node.Role != member.Prefill
		if o.open && !takesTurns {
			prefillMin = min(prefillMin, o.prefillMs)
			decodeMin = min(decodeMin, o.decodeMs)
		}

		// A neighbour stalls the turn while it prefills, and else adds a stream. Without a second slot,
		// room in the KV pool or memory for both models, the two take turns.
		o.slowdown = 1
		if c.slots(n) > 1 && !takesTurns {
			batched := float64(c.r.Expected) * paceAt(k.decode, 2)
			o.slowdown = min(1, (o.prefillMs+max(0, batched-o.decodeMs))/max(o.prefillMs+o.decodeMs, 1))
		}
		if n.model.Crowded { // a swap waits for whole requests, which may be much longer than this turn
			o.slowdown = max(1, c.placeMs(n)/max(c.requests(n), 1)/max(o.prefillMs+o.decodeMs, 1))
		}

		// The conversation leaves only a node that is busy now, and only for one that is idle now.
		// Otherwise two neighbours could both leave, and meet again.
		o.neighbours = lasting(averages[n.node.ID])
		if n.node.ID == v.Node {
			o.neighbours = min(o.neighbours, c.requests(n))
		} else if v.Node != "" {
			o.neighbours = max(o.neighbours, c.requests(n))
		}
	}
	// Many turns would multiply the error of a measured rate, so speeds count as equal if they are
	// similar to the best, or to that of the conversation's node.
	c.level(all, prefillMin, decodeMin)
	if at := slices.IndexFunc(c.nodes, func(n candidate) bool { return n.node.ID == v.Node }); at >= 0 {
		c.level(all, all[at].prefillMs, all[at].decodeMs)
	}
	return all
}

// level replaces the times that are within Tuning.Stay of these.
func (c *costs) level(all []outlook, prefillMs, decodeMs float64) {
	similar := func(a, b float64) bool { return max(a, b) <= min(a, b)*(1+c.s.Tuning.Stay) }
	for i := range all {
		o := &all[i]
		if similar(o.prefillMs, prefillMs) {
			o.prefillMs = prefillMs
		}
		if similar(o.decodeMs, decodeMs) {
			o.decodeMs = decodeMs
		}
	}
}

// addLaterTurns adds the term "later" to the scores, and returns the index of the best node for later
// turns, or -1 if they make no difference.
func (c *costs) addLaterTurns(scores []Score, averages map[member.ID]float64) (best int) {
	v := &c.r.Conversation
	if v.LaterTurns <= 0 || c.r.Pooled || len(scores) < 2 || float64(v.Others) > crowdedAbove*float64(len(scores)) {
		return -1
	}
	outlooks := c.outlooks(scores, averages)
	totalMs := func(i int) float64 { return v.LaterTurns*outlooks[i].turnMs() + outlooks[i].evictMs }
	best = -1
	for i := range outlooks {
		if outlooks[i].open && (best < 0 || cmp.Or(cmp.Compare(totalMs(i), totalMs(best)), cmp.Compare(scores[i].Cost, scores[best].Cost)) < 0) {
			best = i
		}
	}
	if best < 0 {
		return -1
	}
	worst, prefetches := 0.0, c.mayPrefetch(c.nodes[best])
	for i := range scores {
		s, turnMs := &scores[i], outlooks[i].turnMs()
		s.turnLossMs = max(0, turnMs-outlooks[best].turnMs())
		s.LaterMs = v.LaterTurns * s.turnLossMs
		if prefetches { // it would stay until the prefetch has ended, and then wait only for one turn's KV
			turns := max(1, catchUpMs(&scores[best], s)/max(turnMs, 1))
			s.LaterMs = min(s.LaterMs, turns*s.turnLossMs+outlooks[best].prefillMs)
		}
		if outlooks[i].open {
			worst = max(worst, s.LaterMs)
		}
	}
	for i := range scores {
		s := &scores[i]
		if !outlooks[i].open { // a forecast is no reason to wake a node
			s.LaterMs = max(s.LaterMs, worst)
		}
		s.Cost += s.LaterMs
	}
	return best
}

// catchUpMs is how much longer one node needs for the model and the prompt than another.
func catchUpMs(behind, ahead *Score) float64 {
	return max(0, behind.loadMs+behind.FetchMs+behind.PrefillMs-ahead.loadMs-ahead.FetchMs-ahead.PrefillMs)
}

// mayPrefetch reports whether a node could load the model and cache the prompt in the background.
func (c *costs) mayPrefetch(n candidate) bool {
	return c.r.Conversation.MayPrefetch && !n.node.Upstream && !n.model.evictsUsed() && c.r.BlockTokens > 0 &&
		c.deliverable(n.node) == (c.r.Tokens-1)/c.r.BlockTokens
}

// prefetchTarget is the value of Decision.Prefetch. best is the result of addLaterTurns.
func (c *costs) prefetchTarget(scores []Score, chosen, best int) member.ID {
	if best < 0 || !c.mayPrefetch(c.nodes[best]) || c.requests(c.nodes[best]) > 0 {
		return ""
	}
	gainMs := c.r.Conversation.LaterTurns * scores[chosen].turnLossMs
	if gainMs <= prefetchWeight*catchUpMs(&scores[best], &scores[chosen])+scores[best].EvictMs {
		return ""
	}
	return scores[best].Node
}
