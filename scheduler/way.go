package scheduler

import (
	"slices"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

// This file chooses a node's KV source, or way: local prefill, a fetch from a peer's cache, or a remote
// prefill. share.go adds shared prefill.

// Disagg says when a prompt may be computed on another node than its answer.
type Disagg string

// The rules. DisaggAuto, also the zero value: when it is faster, by cost. DisaggAlways
// and DisaggNever: for comparison. DisaggDynamo: as NVIDIA Dynamo does it, here iff
// less than 2,048 tokens, and less than 0.7 of the prompt, are not cached.
const (
	DisaggAuto   Disagg = "auto"
	DisaggAlways Disagg = "always"
	DisaggNever  Disagg = "never"
	DisaggDynamo Disagg = "dynamo"
)

const (
	dynamoTokens = 2048
	dynamoShare  = 0.7
)

// remotePays tells, where a rule does not go by cost, whether a prompt is computed
// elsewhere.
func (d Disagg) remotePays(uncached, tokens int) (remote, byCost bool) {
	switch d {
	case DisaggAlways:
		return true, false
	case DisaggNever:
		return false, false
	case DisaggDynamo:
		return uncached >= dynamoTokens || float64(uncached) >= dynamoShare*float64(tokens), false
	}
	return false, true
}

// WayKind is how a node gets the KV of a prompt.
type WayKind string

// The kinds. Local: it restores what it has and computes the rest. Fetched: another
// node has more of it and sends that. Remote: another node computes it and sends it
// meanwhile. Shared: another node computes the first layers of what is neither cached nor fetched.
const (
	Local   WayKind = "local"
	Fetched WayKind = "fetched"
	Remote  WayKind = "remote"
	Shared  WayKind = "shared"
)

// Way is one way in which a node could get the KV of a prompt.
type Way struct {
	Kind WayKind   `json:"kind"`
	From member.ID `json:"from,omitempty"`
	Ms   float64   `json:"ms"` // until the prompt is there, as expected, without the queue of the node itself
	// Source also tells how long the KV would be on the link, and its measured rate in bytes/s, if any.
	LinkMs  float64 `json:"link_ms,omitempty"`
	Goodput float64 `json:"goodput,omitempty"`
}

// Source decides how a node that was chosen gets the KV of a prompt, with the figures of this moment.
// The node counts as eligible, whatever is known of it.
func Source(s State, r Request, node member.ID) (Decision, error) {
	s.Tuning = s.Tuning.filled()
	at := s.indexOf(node)
	if at < 0 || s.Nodes[at].model(r.Model) == nil {
		return Decision{}, &UnknownModelError{Model: r.Model}
	}
	c := newCosts(&s, &r, nil)
	n := c.candidateAt(at)
	score := c.score(n)
	shares, short := c.share(n, score.plans)
	chosen := score.plans.chosen()
	if chosen.Kind == Shared {
		score.source = node
		score.Cached = chosen.tokens
	}
	d := Decision{Node: node, Source: score.source, Policy: "source", Fetch: chosen.fetches(), Ways: score.plans.ways(), EstimateMs: chosen.Ms,
		Cached: score.Cached, Compute: r.Tokens - score.Cached, Shares: shares, ShortShares: short}
	if len(d.Fetch) > 0 && !d.Fetch[0].Made {
		d.Fetch = append(d.Fetch, c.parallelFetches(at, d.Fetch[0])...)
	}
	c.explainLinks(d.Ways, score.plans, at)
	d.KVReason, d.Reason = s.explainWay(&r, &score)
	return d, nil
}

// plan is a way with its parts.
type plan struct {
	Way
	getMs, leftMs float64 // until the KV has arrived; the local prefill of the rest
	harm          float64 // weighted interference where the prompt is prefilled
	tokens        int     // that the node does not prefill itself
	fetch         Fetch   // of Fetched and Remote, and perhaps of Shared
}

// fetches is the value of Decision.Fetch.
func (p *plan) fetches() []Fetch {
	if p.fetch.Blocks == 0 {
		return nil
	}
	return []Fetch{p.fetch}
}

// plans are the ways of one node, the chosen one first.
type plans struct {
	list [4]plan // one of each kind
	n    int
}

func (p *plans) chosen() *plan { return &p.list[0] }

func (p *plans) add(one plan) {
	p.list[p.n] = one
	p.n++
}

// ways is the value of Decision.Ways: nil if there was no choice.
func (p *plans) ways() []Way {
	if p.n < 2 {
		return nil
	}
	out := make([]Way, p.n)
	for i := range out {
		out[i] = p.list[i].Way
	}
	return out
}

// byCost reports whether estimates decide about remote prefill. If so, it needs measured speeds.
func (c *costs) byCost() bool { return c.s.Disagg == "" || c.s.Disagg == DisaggAuto }

// chooseWay takes a score with the node's own cache and local prefill, and changes it to the best way.
// It returns the harm that this does elsewhere, or to the node's cache.
func (c *costs) chooseWay(s *Score, n candidate, k *known) (harm float64) {
	s.source = n.node.ID
	s.plans = &c.scratch
	s.plans.n = 0
	s.plans.add(plan{Way: Way{Kind: Local, Ms: s.FetchMs + s.PrefillMs + c.otherModelsMs(n, s.PrefillMs)}, getMs: s.FetchMs, leftMs: s.PrefillMs, tokens: s.Cached})
	hasCache := n.node.PrefixBytes >= 0 // blocks arrive through it
	if !c.s.Transfers || c.r.BlockTokens <= 0 || !hasCache || c.r.Tokens-1-s.Cached < c.s.Tuning.FetchTokens {
		return 0
	}
	s.plans.list[0].harm = c.interferenceMs(n, k, k.streams(n.model), s.PrefillMs) + c.offRoleMs(n.node, s.PrefillMs)

	c.findPeers()
	if p, ok := c.bestFetch(s, n, k); ok {
		s.plans.add(p)
	}
	if p, ok := c.bestRemotePrefill(s, n, k); ok {
		s.plans.add(p)
	}
	list := s.plans.list[:s.plans.n]
	localMs := list[0].Ms
	best := c.bestWay(list, c.r.Tokens-s.Cached)
	list[0], list[best] = list[best], list[0]

	chosen := s.plans.chosen()
	harm = c.displacedMs(n, k, s.Cached, chosen.tokens) // costs.decode counts the node's own streams
	if chosen.Kind == Remote {
		s.source = chosen.From
		s.remoteGain = max(0, 1-chosen.Ms/max(localMs, 1))
		harm = chosen.harm
	}
	s.FetchMs, s.PrefillMs, s.Cached = chosen.getMs, chosen.leftMs, chosen.tokens
	return harm
}

// bestWay returns the index of the plan to follow. The first is local, and one that involves a peer must
// be better by a margin.
func (c *costs) bestWay(plans []plan, uncached int) int {
	best, t := 0, &c.s.Tuning
	for i := 1; i < len(plans); i++ {
		p := &plans[i]
		switch p.Kind {
		case Fetched:
			if p.Ms < plans[best].Ms*(1-t.Hysteresis) {
				best = i
			}
		case Remote:
			required, byCost := c.s.Disagg.remotePays(uncached, c.r.Tokens)
			if required || byCost && p.Ms+p.harm < (plans[best].Ms+plans[best].harm)*(1-t.Hysteresis)-t.NoiseMs {
				best = i
			}
		}
	}
	return best
}

// restMs is the local prefill of the prompt after some tokens: alone, and beside the node's other models.
func (c *costs) restMs(n candidate, k *known, from int) (alone, actual float64) {
	alone = n.model.prefillMs(k.rate, from, c.r.Tokens)
	return alone, alone + c.otherModelsMs(n, alone)
}

// bestFetch plans the fastest fetch from one peer's cache.
func (c *costs) bestFetch(s *Score, n candidate, k *known) (best plan, ok bool) {
	first := s.Cached / c.r.BlockTokens
	for i := 0; i < len(c.peers.holders); {
		h := &c.peers.holders[i]
		from, tokens, blocks := &c.s.Nodes[h.at], c.r.chainTokens(h.blocks), h.blocks-first
		if tokens-s.Cached < c.s.Tuning.FetchTokens {
			break // the remaining ones have even less
		}
		left, rest := c.restMs(n, k, tokens)
		if ok && cannotBeat(s.FetchMs+c.moveMsMin(blocks, k)+rest, best.Ms) {
			i = h.shorter
			continue
		}
		i++
		if h.at == n.at || !from.lendsKV() || from.model(c.r.Model).strange(n.model) {
			continue
		}
		if ms := s.FetchMs + c.moveMs(n, h.at, blocks, k); !ok || ms+rest < best.Ms {
			best = plan{Way: Way{Kind: Fetched, From: from.ID, Ms: ms + rest}, getMs: ms, leftMs: left, tokens: tokens,
				fetch: Fetch{From: from.ID, First: first, Blocks: blocks, Ms: ms, ComputeMs: s.PrefillMs - left}}
			ok = true
		}
	}
	return best, ok
}

func (n *Node) decodesOnly() bool { return n.Role == member.Decode && n.Fixed }

func (n *Node) lendsKV() bool { return presence.Of(n.State).LendsKV && n.left() == 0 }

// moveMs is the time to get blocks from the node at an index into the engine of n.
func (c *costs) moveMs(n candidate, from, blocks int, k *known) float64 {
	goodput, rtt := c.links.between(n.at, from)
	return c.transferMs(blocks, goodput, rtt, k)
}

// moveMsMin is that time over the best link of the cluster.
func (c *costs) moveMsMin(blocks int, k *known) float64 {
	return c.transferMs(blocks, c.links.goodputMax(), c.links.rttMin(), k)
}

func (c *costs) transferMs(blocks int, goodput, rttMs float64, k *known) float64 {
	bytes := float64(blocks*c.r.BlockTokens*c.r.BytesPerToken + c.r.StateBytes)
	return rttMs + bytes/goodput*1000 + bytes/k.ram*1000
}

const (
	// parallelFetchesMax is how many further peers a fetch uses. More do not fill a link better.
	parallelFetchesMax = 3
	// parallelGoodputMin is their least goodput, as a share of the best peer's. A slower one would
	// hold up the blocks after its own.
	parallelGoodputMin = 0.25
)

// parallelFetches are the other peers that have the first blocks of a fetch to the node at an index.
func (c *costs) parallelFetches(to int, f Fetch) (out []Fetch) {
	best, _ := c.links.between(to, c.s.indexOf(f.From))
	for _, h := range c.peers.holders {
		from, blocks := &c.s.Nodes[h.at], min(h.blocks-f.First, f.Blocks)
		if blocks <= 0 || len(out) == parallelFetchesMax {
			break
		}
		goodput, _ := c.links.between(to, h.at)
		if h.at != to && from.ID != f.From && from.lendsKV() && goodput >= best*parallelGoodputMin {
			out = append(out, Fetch{From: from.ID, First: f.First, Blocks: blocks})
		}
	}
	return out
}

// prefiller is a node that could prefill the prompt for another one.
type prefiller struct {
	candidate
	blocks                        int // that it can deliver
	tokens                        int // of those, that it has to compute
	queueMs, restoreMs, computeMs float64
	harm                          float64 // weighted, to its own requests and models
}

// readyMs is the time until it has computed the last block.
func (p *prefiller) readyMs() float64 { return p.queueMs + p.restoreMs + p.computeMs }

// mayPrefill reports whether a node could take a remote prefill now.
func (c *costs) mayPrefill(n candidate) bool {
	m, t := n.model, &c.s.Tuning
	if !c.mayAssist(n) || m.full(t) || m.Crowded { // it would decline
		return false
	}
	if !c.byCost() {
		return true
	}
	// A node without a free slot may decline, and leave the prompt to one that was chosen for its decoding.
	measured := m.LoadAge <= t.LoadStale && m.PrefillRate.fresh(t.RateStale)
	return measured && (n.node.Role == member.Prefill || !c.slotsTaken(n))
}

// mayAssist has the conditions that remote and shared prefill have in common.
func (c *costs) mayAssist(n candidate) bool {
	m := n.model
	if m == nil || !presence.Of(n.node.State).TakesRequests || refusal(n.node, m, c.r) != "" {
		return false
	}
	healthy := n.node.left() == 0 && !m.Faults.Paused() && !m.PromptFaults.Paused()
	return healthy && !n.node.decodesOnly() && (m.Context <= 0 || c.r.Tokens < m.Context)
}

// prefillerQueueRisk is the surcharge on a prefiller's queue. If short prompts pass there for too long,
// the decode node gives up and computes the rest itself.
const prefillerQueueRisk = 0.5

// prefillOn estimates a remote prefill on a node, whichever node receives it.
func (c *costs) prefillOn(n candidate) prefiller {
	k := c.known(n)
	var own Score
	c.restore(&own, n, &k, c.holding(n.at))
	blocks := c.deliverable(n.node)
	end := blocks * c.r.BlockTokens
	p := prefiller{candidate: n, blocks: blocks, tokens: end - own.Cached, queueMs: c.queueMs(n, &k), restoreMs: own.FetchMs}
	p.computeMs = n.model.prefillMs(k.rate, own.Cached, end)
	p.computeMs += c.otherModelsMs(n, p.computeMs)
	streams := min(k.running+float64(n.model.Sent), float64(max(n.model.Slots, 1)))
	p.harm = c.interferenceMs(n, &k, streams, p.computeMs) + c.offRoleMs(n.node, p.computeMs) + c.eviction(n).Ms + prefillerQueueRisk*p.queueMs
	return p
}

// deliverable is how many blocks of the prompt fit into a node's cache, from which a peer pulls them.
func (c *costs) deliverable(n *Node) int {
	blocks := (c.r.Tokens - 1) / c.r.BlockTokens
	if n.PrefixBytes == 0 {
		return blocks
	}
	size := int64(max(c.r.BlockTokens*c.r.BytesPerToken, 1))
	return int(min(int64(blocks), max(n.PrefixBytes, 0)/size))
}

// bestRemotePrefill plans the fastest remote prefill. Blocks move while later ones are computed, so it takes
//
//	the peer's queue + its restore + RTT + max(compute, transfer) + the last block's transfer + import
func (c *costs) bestRemotePrefill(s *Score, n candidate, k *known) (best plan, ok bool) {
	t := &c.s.Tuning
	first, end := s.Cached/c.r.BlockTokens, (c.r.Tokens-1)/c.r.BlockTokens
	if end*c.r.BlockTokens-s.Cached < t.FetchTokens || c.byCost() && !n.model.PrefillRate.fresh(t.RateStale) {
		return best, false
	}
	// The parts of a lower bound, over the best link.
	blockBytes := float64(c.r.BlockTokens * c.r.BytesPerToken)
	allBytes := blockBytes * float64(end-first)
	_, tailMs := c.restMs(n, k, end*c.r.BlockTokens)
	transferMin := allBytes / c.links.goodputMax() * 1000
	fixedMin := s.FetchMs + c.links.rttMin() + blockBytes/c.links.goodputMax()*1000 + allBytes/k.ram*1000 + tailMs
	for i := 0; ; i++ {
		from := c.prefiller(i)
		if from == nil || ok && cannotBeat(max(from.readyMs(), transferMin)+fixedMin, best.Ms) {
			return best, ok
		}
		tokens := from.blocks * c.r.BlockTokens
		if from.at == n.at || from.model.strange(n.model) || tokens-s.Cached < t.FetchTokens || c.byCost() && c.swapsInVain(from, s.PrefillMs) {
			continue
		}
		left, rest := c.restMs(n, k, tokens) // what the peer cannot deliver
		bytes := blockBytes * float64(from.blocks-first)
		goodput, rtt := c.links.between(n.at, from.at)
		ms := s.FetchMs + from.queueMs + from.restoreMs + rtt + max(from.computeMs, bytes/goodput*1000) + blockBytes/goodput*1000 + bytes/k.ram*1000
		if state := float64(c.r.StateBytes); state > 0 { // it cannot move before the prefill has ended
			ms += state/goodput*1000 + state/k.ram*1000
		}
		if !ok || ms+rest < best.Ms {
			best = plan{Way: Way{Kind: Remote, From: from.node.ID, Ms: ms + rest}, getMs: ms, leftMs: left, tokens: tokens, harm: from.harm,
				fetch: Fetch{From: from.node.ID, First: first, Blocks: from.blocks - first, Ms: ms, ComputeMs: s.PrefillMs - left, Made: true, Tokens: from.tokens}}
			ok = true
		}
	}
}

// swapPrefillMs is the shortest local prefill that justifies a swap, however quickly models load.
// Shorter ones occur in ordinary turns, so the models would swap as long as they are used.
const swapPrefillMs = 60_000

// swapsInVain reports whether a prefiller would displace other models for a prompt that is short, or
// not much longer than the swap. The displaced ones would come back, and the swapping would not end.
func (c *costs) swapsInVain(from *prefiller, localMs float64) bool {
	prefillOnly := from.node.Role == member.Prefill && from.node.Fixed // no model has its home there
	evicts := c.r.Home != nil && from.node.ID != c.r.Home.Parts[0].Node && from.model.evictsModels()
	if prefillOnly || !evicts && !c.r.Home.displacesAt(from.candidate) {
		return false
	}
	swapMs := from.model.LoadMs
	for _, victim := range from.model.Evicts {
		swapMs += victim.loadMs()
	}
	return localMs < swapPrefillMs || swapMs > jobLoadShare*localMs
}

// candidateAt is the node at an index. Its model is nil if it lacks the request's.
func (c *costs) candidateAt(at int) candidate {
	n := &c.s.Nodes[at]
	return candidate{n, n.model(c.r.Model), at}
}

// indexOf is the index of a node in s.Nodes, or -1.
func (s *State) indexOf(id member.ID) int {
	return slices.IndexFunc(s.Nodes, func(n Node) bool { return n.ID == id })
}
