package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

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

// sourceQueueRisk is how much more the queue of a prefill node counts than a node's own. If short
// prompts pass there for too long, the waiting node gives up and computes the rest itself.
const sourceQueueRisk = 0.5

// roundingShare is far above what sums differ by that are made in another order.
const roundingShare = 1e-9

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

// source is a node that could compute prompts for others.
type source struct {
	candidate
	queueMs, restoreMs, computeMs float64 // computeMs of all that another node can get from it
	harm                          float64 // that this does there, weighed
	tokens                        int     // that it computes
	blocks                        int     // of the prompt, that it can deliver
}

// holder is a place in State.Nodes, the blocks that are surely held there, and where in
// costs.holders those begin that hold less.
type holder struct{ place, blocks, less int }

// ranked is a place in a list, and the cost or time by which it is ordered.
type ranked struct {
	ms float64
	at int
}

// ranks is a heap: the least is the first.
type ranks []ranked

func (r ranks) less(a, b int) bool {
	return r[a].ms < r[b].ms || r[a].ms == r[b].ms && r[a].at < r[b].at
}

func (r ranks) heapify() {
	for i := len(r)/2 - 1; i >= 0; i-- {
		r.down(i)
	}
}

func (r ranks) down(i int) {
	for {
		least := 2*i + 1
		if least >= len(r) {
			return
		}
		if right := least + 1; right < len(r) && r.less(right, least) {
			least = right
		}
		if !r.less(least, i) {
			return
		}
		r[i], r[least] = r[least], r[i]
		i = least
	}
}

func (r *ranks) pop() ranked {
	h := *r
	first := h[0]
	h[0] = h[len(h)-1]
	*r = h[:len(h)-1]
	r.down(0)
	return first
}

// plan is one way with all that follows from it.
type plan struct {
	Way
	getMs, leftMs float64 // until it came; to compute what is left
	harm          float64 // weighed, to streams that run where it is computed
	tokens        int     // of the prompt that are there without the node computing them
	fetch         Fetch   // of Fetched and Remote, and perhaps of Shared
}

// fetches is the list that a Decision has.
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

func (p *plans) add(one plan) {
	p.list[p.n] = one
	p.n++
}

func (p *plans) ways() []Way {
	if p.n < 2 {
		return nil // there was no choice
	}
	out := make([]Way, p.n)
	for i := range out {
		out[i] = p.list[i].Way
	}
	return out
}

// byCost tells whether figures decide: guessed ones must not.
func (c *costs) byCost() bool { return c.s.Disagg == "" || c.s.Disagg == DisaggAuto }

// list finds who holds some of the prompt, and who could compute it for others.
func (c *costs) list() {
	if c.listed {
		return
	}
	c.listed = true
	for i := range c.s.Nodes {
		if h := c.holding(i); h.Run > h.Predicted {
			c.holders = append(c.holders, holder{place: i, blocks: h.Run - h.Predicted})
		}
	}
	slices.SortStableFunc(c.holders, func(a, b holder) int { return cmp.Compare(b.blocks, a.blocks) })
	less := len(c.holders)
	for i := len(c.holders) - 1; i >= 0; i-- {
		if i+1 < len(c.holders) && c.holders[i].blocks != c.holders[i+1].blocks {
			less = i + 1
		}
		c.holders[i].less = less
	}
	if c.s.Disagg == DisaggNever {
		return
	}
	c.ranked = make(ranks, 0, len(c.s.Nodes))
	for i := range c.s.Nodes {
		n := &c.s.Nodes[i]
		m := n.model(c.r.Model)
		if m == nil || !presence.Of(n.State).TakesRequests || refusal(n, m, c.r) != "" || n.Role == member.Decode && n.Fixed || n.left() > 0 || m.Faults.Paused() || m.PromptFaults.Paused() || m.full(&c.s.Tuning) || m.Context > 0 && c.r.Tokens >= m.Context {
			continue
		}
		if t := &c.s.Tuning; c.byCost() && (m.LoadAge > t.LoadStale || !m.PrefillRate.fresh(t.RateStale)) {
			continue // it is not known how fast it is; how fast it would answer does not matter
		}
		if c.byCost() && n.Role != member.Prefill && c.slotsTaken(candidate{n, m, i}) {
			continue // it may decline, which would leave the prompt to a node that was chosen for its decoding
		}
		src := c.sourceOf(candidate{n, m, i})
		c.ranked = append(c.ranked, ranked{src.queueMs + src.restoreMs + src.computeMs, i})
	}
	c.ranked.heapify()
}

// sourceOf is what computing a prompt on a node takes, wherever it goes.
func (c *costs) sourceOf(n candidate) source {
	k := c.known(n)
	var s Score
	c.restore(&s, n, &k, c.holding(n.place))
	blocks := c.deliverable(n.node)
	tokens := blocks * c.r.BlockTokens
	src := source{candidate: n, queueMs: c.queueMs(n, &k), restoreMs: s.FetchMs, computeMs: n.model.prefillMs(k.rate, s.Cached, tokens), tokens: tokens - s.Cached, blocks: blocks}
	src.computeMs += c.shared(n, src.computeMs)
	src.harm = c.harm(n, &k, min(k.running+float64(n.model.Sent), float64(max(n.model.Slots, 1))), src.computeMs) + c.astray(n.node, src.computeMs) + c.eviction(n).Ms
	src.harm += sourceQueueRisk * src.queueMs
	return src
}

// deliverable is how many blocks of the prompt a node could hold for another one to pull.
func (c *costs) deliverable(n *Node) int {
	blocks := (c.r.Tokens - 1) / c.r.BlockTokens
	if n.PrefixBytes == 0 {
		return blocks
	}
	size := int64(max(c.r.BlockTokens*c.r.BytesPerToken, 1))
	return int(min(int64(blocks), max(n.PrefixBytes, 0)/size))
}

// source is the one of which so many are sooner; nil: there are not so many. Few are
// ever asked for, so the others are never sorted.
func (c *costs) source(i int) *source {
	for len(c.sources) <= i {
		if len(c.ranked) == 0 {
			return nil
		}
		at := c.ranked.pop().at
		n := &c.s.Nodes[at]
		c.sources = append(c.sources, c.sourceOf(candidate{n, n.model(c.r.Model), at}))
	}
	return &c.sources[i]
}

// chooseWay chooses how node n gets the prompt, beginning with what it has itself,
// which s tells. It returns what that does to streams elsewhere, or to the cache of n, weighed.
func (c *costs) chooseWay(s *Score, n candidate, k *known) (harm float64) {
	local := plan{Way: Way{Kind: Local, Ms: s.FetchMs + s.PrefillMs + c.shared(n, s.PrefillMs)}, getMs: s.FetchMs, leftMs: s.PrefillMs, tokens: s.Cached}
	s.source = n.node.ID
	s.plans = &c.scratch
	s.plans.n = 0
	s.plans.add(local)
	if !c.s.Transfers || c.r.BlockTokens <= 0 {
		return 0
	}
	streams := min(k.running+float64(n.model.Sent), float64(max(n.model.Slots, 1)-1))
	s.plans.list[0].harm = c.harm(n, k, streams, local.leftMs) + c.astray(n.node, local.leftMs)
	if c.r.Tokens-1-s.Cached < c.s.Tuning.FetchTokens {
		return 0 // nobody is asked for so little
	}
	if n.node.PrefixBytes < 0 {
		return 0 // blocks arrive through the prefix cache, and it has none
	}
	c.list()
	if p, ok := c.fetched(s, n, k); ok {
		s.plans.add(p)
	}
	if p, ok := c.remote(s, n, k); ok {
		s.plans.add(p)
	}
	list := s.plans.list[:s.plans.n]
	best := c.bestOf(list, c.r.Tokens-s.Cached)
	list[0], list[best] = list[best], list[0]
	chosen := &list[0]
	displaced := c.displacedMs(n, k, s.Cached, chosen.tokens)
	s.FetchMs, s.PrefillMs, s.Cached = chosen.getMs, chosen.leftMs, chosen.tokens
	if chosen.Kind != Remote {
		return displaced // what it does to streams of n itself, decode counts
	}
	s.source = chosen.From
	return chosen.harm
}

// harm is what a prompt that is computed on a node does to the streams beside it,
// weighed.
func (c *costs) harm(n candidate, k *known, streams, ms float64) float64 {
	return c.slowed(c.beside(n, k, streams, ms), ms)
}

// beside is how many streams run beside a prompt, in the mean over the time that it
// takes. Those of now are gone after about as long as a request keeps its slot, and as
// many follow as other nodes have: a node that is idle now is not so for as long as a
// long prompt takes.
func (c *costs) beside(n candidate, k *known, streams, ms float64) float64 {
	usual := 0.0
	if n.node.Role != member.Prefill {
		usual = min(c.usualStreams(), float64(max(n.model.Slots, 1)-1))
	}
	slots := ms / max(c.slotMs(k), 1)
	if slots < 1e-6 {
		return streams
	}
	return usual + (streams-usual)*(1-math.Exp(-slots))/slots
}

// usualStreams is how many run on a node, in the mean of all.
func (c *costs) usualStreams() float64 {
	if c.usual < 0 {
		sum, nodes := 0, 0
		for i := range c.s.Nodes {
			if m := c.s.Nodes[i].model(c.r.Model); m != nil && presence.Of(c.s.Nodes[i].State).TakesRequests && c.s.Nodes[i].Role != member.Prefill {
				sum, nodes = sum+m.Running, nodes+1
			}
		}
		c.usual = float64(sum) / float64(max(nodes, 1))
	}
	return c.usual
}

// astray is what a prompt counts more on a node that is planned for answers.
func (c *costs) astray(n *Node, ms float64) float64 {
	if n.Role != member.Decode {
		return 0
	}
	return c.s.Tuning.RoleShare * ms
}

// bestOf is the place of the plan to follow. Another one than the first, which asks
// nobody, must be faster by a margin.
func (c *costs) bestOf(plans []plan, uncached int) int {
	best := 0
	for i := 1; i < len(plans); i++ {
		p := &plans[i]
		switch p.Kind {
		case Fetched:
			if p.Ms < plans[best].Ms*fetchMargin {
				best = i
			}
		case Remote:
			wanted, byCost := c.s.Disagg.remotePays(uncached, c.r.Tokens)
			t := &c.s.Tuning
			if wanted || byCost && p.Ms+p.harm < (plans[best].Ms+plans[best].harm)*(1-t.Hysteresis)-t.NoiseMs {
				best = i
			}
		}
	}
	return best
}

// fetched plans to get from one other node what this one lacks.
func (c *costs) fetched(s *Score, n candidate, k *known) (best plan, ok bool) {
	for at := 0; at < len(c.holders); {
		h := &c.holders[at]
		from, tokens := &c.s.Nodes[h.place], c.r.chainTokens(h.blocks)
		if tokens-s.Cached < c.s.Tuning.FetchTokens {
			break // all that follow hold less
		}
		first := s.Cached / c.r.BlockTokens
		blocks := h.blocks - first
		left := n.model.prefillMs(k.rate, tokens, c.r.Tokens)
		rest := left + c.shared(n, left)
		if ok && s.FetchMs+c.moveMsMin(blocks, k)+rest >= best.Ms*(1-roundingShare) {
			at = h.less // nor can any that holds as much be faster
			continue
		}
		at++
		if h.place == n.place || !presence.Of(from.State).LendsKV || from.left() > 0 || from.model(c.r.Model).strange(n.model) {
			continue
		}
		ms := s.FetchMs + c.moveMs(n, h.place, blocks, k)
		if ok && ms+rest >= best.Ms {
			continue
		}
		best = plan{Way: Way{Kind: Fetched, From: from.ID, Ms: ms + rest}, getMs: ms, leftMs: left, tokens: tokens,
			fetch: Fetch{From: from.ID, First: first, Blocks: blocks, Ms: ms, ComputeMs: s.PrefillMs - left}}
		ok = true
	}
	return best, ok
}

// remote plans to have the prompt computed elsewhere and to get it meanwhile:
//
//	queue + what the source restores + RTT + the longer one of computing and moving
//	+ moving the last block + import
func (c *costs) remote(s *Score, n candidate, k *known) (best plan, ok bool) {
	end := (c.r.Tokens - 1) / c.r.BlockTokens // blocks
	first := s.Cached / c.r.BlockTokens
	tokens := end * c.r.BlockTokens
	if tokens-s.Cached < c.s.Tuning.FetchTokens || c.byCost() && !n.model.PrefillRate.fresh(c.s.Tuning.RateStale) {
		return best, false
	}
	left := n.model.prefillMs(k.rate, tokens, c.r.Tokens)
	rest := left + c.shared(n, left)
	size := float64(c.r.BlockTokens * c.r.BytesPerToken)
	bytes := size * float64(end-first)
	moveMin := bytes / c.links.goodputMax() * 1000
	fixed := s.FetchMs + c.links.rttMin() + size/c.links.goodputMax()*1000 + bytes/k.ram*1000 + rest
	for i := 0; ; i++ {
		src := c.source(i)
		if src == nil || ok && max(src.queueMs+src.restoreMs+src.computeMs, moveMin)+fixed >= best.Ms*(1-roundingShare) {
			break // nor can any that follows be faster
		}
		tokens := src.blocks * c.r.BlockTokens // n computes what the source cannot deliver
		if src.place == n.place || src.model.strange(n.model) || tokens-s.Cached < c.s.Tuning.FetchTokens {
			continue
		}
		if c.byCost() && c.swapsInVain(src, s.PrefillMs) {
			continue
		}
		left, bytes := n.model.prefillMs(k.rate, tokens, c.r.Tokens), size*float64(src.blocks-first)
		rest := left + c.shared(n, left)
		goodput, rtt := c.links.between(n.place, src.place)
		compute := src.computeMs
		ms := s.FetchMs + src.queueMs + src.restoreMs + rtt + max(compute, bytes/goodput*1000) + size/goodput*1000 + bytes/k.ram*1000
		if state := float64(c.r.StateBytes); state > 0 { // it cannot move before the prefill has ended
			ms += state/goodput*1000 + state/k.ram*1000
		}
		if ok && ms+rest >= best.Ms {
			continue
		}
		best = plan{Way: Way{Kind: Remote, From: src.node.ID, Ms: ms + rest}, getMs: ms, leftMs: left, tokens: tokens,
			harm:  src.harm,
			fetch: Fetch{From: src.node.ID, First: first, Blocks: src.blocks - first, Ms: ms, ComputeMs: s.PrefillMs - left, Made: true, Tokens: src.tokens}}
		ok = true
	}
	return best, ok
}

// swapPrefillMs is the shortest local prefill that justifies a swap, however quickly models load.
// Shorter ones occur in ordinary turns, so the models would swap as long as they are used.
const swapPrefillMs = 60_000

// swapsInVain reports whether a source would displace other models for a prompt that is short, or
// not much longer than the swap. The displaced ones would come back, and the swapping would not end.
func (c *costs) swapsInVain(src *source, localMs float64) bool {
	prefillOnly := src.node.Role == member.Prefill && src.node.Fixed // no model has its home there
	if prefillOnly || !c.r.Home.displacesAt(src.candidate) {
		return false
	}
	swapMs := src.model.LoadMs
	for _, victim := range src.model.Evicts {
		swapMs += victim.loadMs()
	}
	return localMs < swapPrefillMs || swapMs > jobLoadShare*localMs
}

// moveMs is the time to get blocks from the node at a place into the engine of n.
func (c *costs) moveMs(n candidate, from, blocks int, k *known) float64 {
	goodput, rtt := c.links.between(n.place, from)
	bytes := float64(blocks*c.r.BlockTokens*c.r.BytesPerToken + c.r.StateBytes)
	return rtt + bytes/goodput*1000 + bytes/k.ram*1000
}

// moveMsMin is that over the best link.
func (c *costs) moveMsMin(blocks int, k *known) float64 {
	bytes := float64(blocks*c.r.BlockTokens*c.r.BytesPerToken + c.r.StateBytes)
	return c.links.rttMin() + bytes/c.links.goodputMax()*1000 + bytes/k.ram*1000
}

// Source decides how a node that was chosen gets the KV of a prompt, with the figures
// of this moment. The node counts as able to answer, whatever is known of it.
func Source(s State, r Request, node member.ID) (Decision, error) {
	s.Tuning = s.Tuning.filled()
	at := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.ID == node })
	if at < 0 || s.Nodes[at].model(r.Model) == nil {
		return Decision{}, &UnknownModelError{Model: r.Model}
	}
	c := newCosts(&s, &r, nil)
	n := candidate{&s.Nodes[at], s.Nodes[at].model(r.Model), at}
	score := c.score(n)
	shares := c.share(n, score.plans)
	if chosen := &score.plans.list[0]; chosen.Kind == Shared {
		score.source = node
		score.Cached = chosen.tokens
	}
	d := Decision{Node: node, Source: score.source, Policy: "source", Fetch: score.plans.list[0].fetches(), Ways: score.plans.ways(), EstimateMs: score.plans.list[0].Ms,
		Cached: score.Cached, Compute: r.Tokens - score.Cached, Shares: shares}
	if len(d.Fetch) > 0 && !d.Fetch[0].Made {
		d.Fetch = append(d.Fetch, c.others(at, d.Fetch[0])...)
	}
	c.explainLinks(d.Ways, score.plans, at)
	d.KVReason, d.Reason = s.explainWay(&r, &score)
	return d, nil
}

// otherShare: a node whose way is slower than this share of the best one would only hold
// up what follows its blocks.
const otherShare = 0.25

// othersMax is how many nodes are asked beside the best one: more do not fill a wire better.
const othersMax = 3

// others are the nodes that hold some of what is to be fetched, too, beginning with its
// first block.
func (c *costs) others(node int, f Fetch) (out []Fetch) {
	best, _ := c.links.between(node, slices.IndexFunc(c.s.Nodes, func(n Node) bool { return n.ID == f.From }))
	for _, h := range c.holders {
		from, blocks := &c.s.Nodes[h.place], min(h.blocks-f.First, f.Blocks)
		if blocks <= 0 || len(out) == othersMax {
			break // all that follow hold less
		}
		goodput, _ := c.links.between(node, h.place)
		if h.place == node || from.ID == f.From || !presence.Of(from.State).LendsKV || from.left() > 0 || goodput < best*otherShare {
			continue
		}
		out = append(out, Fetch{From: from.ID, First: f.First, Blocks: blocks})
	}
	return out
}

// explainWay names a node's KV source, alone and with the times of all alternatives; "" if
// there was no choice. The times exclude the node's queue, so they are not TTFTs.
func (s *State) explainWay(r *Request, score *Score) (source, reason string) {
	if score.plans.n < 2 {
		return "", ""
	}
	chosen := &score.plans.list[0]
	source = "local prefill"
	if chosen.Kind != Local {
		source = s.kvSource(r, score)
	}
	if s.Disagg != "" && s.Disagg != DisaggAuto {
		source += fmt.Sprintf(" (--disagg %s)", s.Disagg)
	}
	reason = fmt.Sprintf("%s; KV ready in %s ms", source, milliseconds(chosen.Ms))
	for _, w := range score.plans.list[1:score.plans.n] {
		switch w.Kind {
		case Local:
			reason += fmt.Sprintf(", %s ms with local prefill", milliseconds(w.Ms))
		case Fetched:
			reason += fmt.Sprintf(", %s ms with a fetch from %s", milliseconds(w.Ms), s.name(w.From))
		case Remote:
			reason += fmt.Sprintf(", %s ms with prefill on %s", milliseconds(w.Ms), s.name(w.From))
		case Shared:
			reason += fmt.Sprintf(", %s ms if shared with %s", milliseconds(w.Ms), s.name(w.From))
		}
	}
	return source, reason
}
