package scheduler

import (
	"cmp"
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
)

// The cost of answering on node d, in milliseconds:
//
//	queue    until the prompt is begun: the tokens that are computed before, or the
//	         time until a slot is free, whichever is longer; waking the node and loading the model
//	forward  the way there, if d is not this node
//	fetch    reading kept blocks from memory and disk, or getting them from another
//	         node, which may have to compute them first: see way.go
//	prefill  computing what is left
//	decode   the answer itself, weighed (weigh)
//	harm     what it adds to the answers that run there, weighed, and to future requests: see late.go
//	copy     see spread and copyMs
//	role     a share of prefill and decode, if d is planned for prompts of others
//	others   what other models that compute on d take from it: see others.go
//	evict    reloading what a load on d displaces, weighted by demand: see residents.go
//
// A figure that is unknown, or too old, is the median of the other candidates', of
// two the worse; if nobody's is known, one of the defaults below. Restoring counts
// only where it is faster than computing, as the engine does it.
const (
	expectedDefault = 256
	rateDefault     = 500.0 // tokens/s
	paceMsDefault   = 50.0
	slotMsDefault   = 10_000.0
	ramRateDefault  = 4e9 // bytes/s
	diskRateDefault = 0.4e9
	goodputDefault  = 100e6
	rttMsDefault    = 1.0
	// fetchMargin: a fetch must be expected to be that much faster than computing.
	fetchMargin = 0.9
)

// costs is one decision in the making.
type costs struct {
	s       *State
	r       *Request
	nodes   []candidate // that are compared; nil: not looked for yet
	field   []candidate // of which they are
	links   links
	held    []int32  // by place in State.Nodes, the place in Request.Holdings and 1
	holders []holder // of some of the prompt, the longest run first

	// sources are the nodes that could compute prompts for others, the soonest first,
	// as far as they were asked for; ranked are the others, by place in State.Nodes.
	// Only if KV can move.
	sources []source
	ranked  ranks
	listed  bool // sources and holders are there: only who lacks much asks for them

	residency Residency // nil: not needed yet

	usual    float64 // see usualStreams; less than 0: not counted yet
	median   known
	medianIs bool
	scratch  plans // of the node that is looked at
}

// known are the figures of a node that costs are made of, all of them known.
type known struct {
	running, queued, waiting float64
	rate, slotMs, ram, disk  float64 // slotMs 0: not known, see costs.slotMs
	rttMs                    float64
	decode                   []Pace
	guessed                  bool
}

func newCosts(s *State, r *Request, nodes []candidate) *costs {
	c := &costs{s: s, r: r, nodes: nodes, field: nodes, usual: -1, held: make([]int32, len(s.Nodes))}
	places := newPlaces(s)
	at := -1
	for i := range r.Holdings {
		ok := false
		if at, ok = places.after(at, r.Holdings[i].Node); ok {
			c.held[at] = int32(i + 1)
		}
	}
	c.links = newLinks(s, places)
	return c
}

// places finds nodes of a State by id.
type places struct {
	nodes []Node
	byID  map[member.ID]int // nil: they are in order
}

func newPlaces(s *State) places {
	p := places{nodes: s.Nodes}
	if !s.ordered && !slices.IsSortedFunc(s.Nodes, func(a, b Node) int { return compareIDs(a.ID, b.ID) }) {
		p.byID = make(map[member.ID]int, len(s.Nodes))
		for i := range s.Nodes {
			p.byID[s.Nodes[i].ID] = i
		}
	}
	return p
}

func (p places) of(id member.ID) (int, bool) {
	if p.byID != nil {
		at, ok := p.byID[id]
		return at, ok
	}
	return slices.BinarySearchFunc(p.nodes, id, func(n Node, id member.ID) int { return compareIDs(n.ID, id) })
}

// after looks behind a place first: lists that are in order mostly go on near it.
func (p places) after(last int, id member.ID) (int, bool) {
	const near = 8
	for next := last + 1; next < min(last+1+near, len(p.nodes)); next++ {
		if p.nodes[next].ID == id {
			return next, true
		}
	}
	return p.of(id)
}

// holding is what the node at a place holds of the prompt.
func (c *costs) holding(place int) *Holding {
	if i := c.held[place]; i > 0 {
		return &c.r.Holdings[i-1]
	}
	return &noHolding
}

var noHolding Holding

// NodesCompared is how many candidates a decision compares closely.
const NodesCompared = 64

// shorten leaves of more than NodesCompared candidates those with the least rough cost,
// and this node, so that a decision among a thousand costs little more than among some
// dozen. Of equals the seed decides who comes first.
func (c *costs) shorten() {
	n := len(c.nodes)
	if n <= NodesCompared {
		return
	}
	longest := 0
	if c.s.Transfers {
		for i := range c.r.Holdings {
			longest = max(longest, c.r.Holdings[i].Run-c.r.Holdings[i].Predicted)
		}
	}
	first := int(c.r.Seed % uint64(n))
	best := make(ranks, 0, NodesCompared) // by the opposite of cost, and of turn: the worst is the first
	most, here := math.Inf(1), -1
	for k := range n {
		i := k + first
		if i >= n {
			i -= n
		}
		if c.nodes[i].place == c.links.entry {
			here = i
		}
		ms := c.rough(&c.nodes[i], longest, most)
		if ms >= most {
			continue
		}
		if len(best) < NodesCompared {
			best = append(best, ranked{-ms, -k})
			if len(best) < NodesCompared {
				continue
			}
			best.heapify()
		} else {
			best[0] = ranked{-ms, -k}
			best.down(0)
		}
		most = -best[0].ms
	}
	kept := make([]int, 0, NodesCompared+1)
	for _, b := range best {
		kept = append(kept, (first-b.at)%n)
	}
	if here >= 0 && !slices.Contains(kept, here) {
		kept = append(kept, here)
	}
	slices.Sort(kept)
	nodes := make([]candidate, len(kept))
	for i, at := range kept {
		nodes[i] = c.nodes[at]
	}
	c.nodes = nodes
}

// rough is the cost of a node without what it takes to restore what it holds, and what
// answers that run there lose. If KV can move, the longest run that any node holds comes
// over the best link. What costs at least most is not looked at any further.
func (c *costs) rough(n *candidate, longest int, most float64) float64 {
	var k known
	c.know(n, &k)
	m := n.model
	others := min(k.running+float64(m.Sent), float64(max(m.Slots, 1)-1))
	ms := c.queueMs(*n, &k) + float64(c.r.Expected)*c.weigh(paceAt(k.decode, others+1))
	if ms >= most {
		return ms
	}
	ms += c.eviction(*n).Ms
	held := c.holding(n.place).Run
	prompt := m.prefillMs(k.rate, c.r.chainTokens(held), c.r.Tokens)
	if longest > held {
		prompt = min(prompt, c.moveMsMin(longest-held, &k)+m.prefillMs(k.rate, c.r.chainTokens(longest), c.r.Tokens))
	}
	return ms + prompt + c.shared(*n, prompt)
}

// all gives the scores of all candidates.
func (c *costs) all() []Score {
	scores := make([]Score, len(c.nodes))
	for i := range c.nodes {
		scores[i] = c.score(c.nodes[i])
		scores[i].plans = nil // it is the next one's
	}
	c.spread(scores)
	return scores
}

// score is the cost of one node.
func (c *costs) score(n candidate) Score {
	k := c.known(n)
	s := Score{Node: n.node.ID, Guessed: k.guessed}
	c.restore(&s, n, &k, c.holding(n.place))
	s.PrefillMs = n.model.prefillMs(k.rate, s.Cached, c.r.Tokens)
	harm := c.chooseWay(&s, n, &k)
	s.QueueMs = c.queueMs(n, &k)
	if n.place != c.links.entry {
		s.ForwardMs = k.rttMs
	}
	c.decode(&s, n.model, &k)
	s.HarmMs += harm + c.futureWaitMs(&s, n, &k)
	s.CopyMs = c.copyMs(&s, n, &k)
	s.firstMs = s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs + c.besides(&s, n, &k)
	if n.node.Role == member.Prefill {
		s.RoleMs = c.s.Tuning.RoleShare * (s.PrefillMs + s.DecodeMs)
	}
	evicted := c.eviction(n)
	s.EvictMs, s.Evicts, s.loadMs = evicted.Ms, evicted.String(), max(0, n.model.LoadMs)
	s.wakeMs = n.node.WakeMs
	s.Cost = s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs + s.DecodeMs + s.HarmMs + s.CopyMs + s.RoleMs + s.OthersMs + s.EvictMs
	return s
}

// restore counts what the node itself holds.
func (c *costs) restore(s *Score, n candidate, k *known, h *Holding) {
	resident := c.r.chainTokens(h.Resident + h.Predicted)
	s.predicted = c.r.chainTokens(h.Predicted)
	s.Cached = resident
	for _, tier := range []struct {
		blocks int
		rate   float64
		counts *int
	}{{h.FromRAM, k.ram, &s.fromRAM}, {h.FromDisk, k.disk, &s.fromDisk}} {
		tokens := min(tier.blocks*c.r.BlockTokens, c.r.Tokens-1-s.Cached)
		ms := float64(tokens*c.r.BytesPerToken) / tier.rate * 1000
		if tokens > 0 && ms < n.model.prefillMs(k.rate, s.Cached, s.Cached+tokens) {
			s.Cached += tokens
			s.FetchMs += ms
			*tier.counts = tokens
		}
	}
}

// queueMs is the time until the prompt is begun.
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

// decode counts the answer, and what it and its prompt do to those that run there.
func (c *costs) decode(s *Score, m *Model, k *known) {
	if c.r.Pooled {
		return
	}
	others := min(k.running+float64(m.Sent), float64(max(m.Slots, 1)-1))
	after := paceAt(k.decode, others+1)
	s.DecodeMs = float64(c.r.Expected) * c.weigh(after)
	if others <= 0 {
		return
	}
	before := paceAt(k.decode, others)
	// Running answers have half of theirs to go, on average.
	s.HarmMs = others*float64(c.r.Expected)/2*(c.weigh(after)-c.weigh(before)) + c.slowed(others, s.PrefillMs)
}

// slowed is what streams lose while a prompt is computed beside them, weighed: it takes
// half of each step from them.
func (c *costs) slowed(streams, ms float64) float64 {
	return streams * ms / 2 * c.s.Tuning.DecodeWeight
}

// weigh turns a time between tokens into what it counts: little while it is as
// wanted.
func (c *costs) weigh(ms float64) float64 {
	t := &c.s.Tuning
	return t.DecodeWeight*min(ms, t.ITLMs) + max(0, ms-t.ITLMs)
}

// spread lets beginnings that many requests share get copies even if nobody waits: a
// node that lacks such a beginning is not charged for computing it when it was used
// often for each node that holds it. A conversation is never such a beginning, as
// its turns end at different blocks.
func (c *costs) spread(scores []Score) {
	t := &c.s.Tuning
	var hot Holding
	for _, h := range c.r.Holdings {
		if h.Uses >= t.CopyUses && h.Run > hot.Run {
			hot = h
		}
	}
	if hot.Run == 0 {
		return
	}
	copies := 0
	for i := range c.field {
		if c.holding(c.field[i].place).Run >= hot.Run {
			copies++
		}
	}
	if hot.Uses < t.CopyUses*float64(max(copies, 1)) {
		return
	}
	end := c.r.chainTokens(hot.Run)
	for i := range scores {
		s := &scores[i]
		if c.holding(c.nodes[i].place).Run >= hot.Run || s.Cached >= end {
			continue
		}
		k := c.known(c.nodes[i])
		if ms := c.nodes[i].model.prefillMs(k.rate, s.Cached, end); ms <= t.CopyMsMax {
			s.CopyMs -= ms
			s.Cost -= ms
		}
	}
}

// conversationUses: more uses than these of one end of kept KV are no conversation, whose
// next turn ends elsewhere, nor somebody who asks again.
const conversationUses = 3

// findHome marks the nodes, of those that could answer, that have kept most of a
// conversation: none if the prompt is none that goes on, or begins as many do.
func (c *costs) findHome(scores []Score) {
	longest, most := &noHolding, 0
	for i := range c.r.Holdings {
		if h := &c.r.Holdings[i]; h.Run > longest.Run {
			longest = h
		}
	}
	for i := range c.nodes {
		most = max(most, c.holding(c.nodes[i].place).Run)
	}
	if longest.Uses > conversationUses || 2*c.r.chainTokens(most) < c.r.Tokens {
		return
	}
	for i := range scores {
		scores[i].home = scores[i].Cached > 0 && c.holding(c.nodes[i].place).Run == most
	}
}

// prefillMs is the time to compute tokens from one place to another.
func (m *Model) prefillMs(rate float64, from, to int) float64 {
	n := float64(max(0, to-from))
	ms := n / rate * 1000
	if m.PrefillContext > 0 {
		ms *= 1 + float64(from+to)/2/m.PrefillContext
	}
	return ms
}

// waitingMs is the time to compute prompts that have so many tokens together. They are taken
// for one long prompt, or as many as fit the context: long ones are what makes a queue.
func (m *Model) waitingMs(rate float64, tokens int) (ms float64) {
	if m.Context > 0 && tokens > m.Context {
		ms = float64(tokens/m.Context) * m.prefillMs(rate, 0, m.Context)
		tokens %= m.Context
	}
	return ms + m.prefillMs(rate, 0, tokens)
}

// paceAt is the time between tokens with some streams, between and beyond what was
// measured on a line.
func paceAt(points []Pace, streams float64) float64 {
	if len(points) == 1 {
		return points[0].Ms
	}
	i := 1
	for i < len(points)-1 && float64(points[i].Streams) < streams {
		i++
	}
	a, b := points[i-1], points[i]
	slope := (b.Ms - a.Ms) / float64(max(1, b.Streams-a.Streams))
	return max(a.Ms+(streams-float64(a.Streams))*slope, min(a.Ms, b.Ms)/2)
}

func (c *costs) known(n candidate) (k known) {
	c.know(&n, &k)
	return k
}

// know fills in what is known of a node, and what is not.
func (c *costs) know(n *candidate, k *known) {
	t, m := &c.s.Tuning, n.model
	k.running, k.queued, k.waiting, k.decode = float64(m.Running), float64(m.Queued), float64(m.Waiting), m.Decode
	if m.LoadAge > t.LoadStale {
		middle := c.middle()
		k.running, k.queued, k.waiting, k.guessed = middle.running, middle.queued, middle.waiting, true
	}
	if k.rate = m.PrefillRate.Value; !m.PrefillRate.fresh(t.RateStale) {
		k.rate, k.guessed = c.middle().rate, true
	}
	if m.SlotMs.fresh(t.RateStale) {
		k.slotMs = m.SlotMs.Value
	}
	if k.ram = m.RAMRate.Value; !m.RAMRate.fresh(t.RateStale) {
		k.ram = c.middle().ram
	}
	if k.disk = m.DiskRate.Value; !m.DiskRate.fresh(t.RateStale) {
		k.disk = c.middle().disk
	}
	if n.place != c.links.entry {
		k.rttMs = c.links.fromEntry(n.place)
	}
	if len(k.decode) == 0 || m.DecodeAge > t.RateStale {
		k.decode, k.guessed = c.middle().decode, true
	}
}

func (f Figure) fresh(stale time.Duration) bool { return f.Value > 0 && f.Age <= stale }

// slotMs is asked for only where all slots are taken.
func (c *costs) slotMs(k *known) float64 {
	if k.slotMs > 0 {
		return k.slotMs
	}
	return c.middle().slotMs
}

// middle gives the medians, which few decisions need.
func (c *costs) middle() *known {
	if !c.medianIs {
		c.median, c.medianIs = c.medians(), true
	}
	return &c.median
}

// medians are the figures for those of which none is known.
func (c *costs) medians() known {
	t := &c.s.Tuning
	if c.nodes == nil {
		f, _ := candidates(c.s, c.r) // that nobody can take one more does not matter here
		c.nodes = f.nodes
	}
	n := len(c.nodes)
	room := make([]float64, 7*n)
	list := func(i int) []float64 { return room[i*n : i*n : (i+1)*n] }
	running, queued, waiting, rate, slot, ram, disk := list(0), list(1), list(2), list(3), list(4), list(5), list(6)
	curves := make([][]Pace, 0, n)
	rates := func(list *[]float64, f Figure) {
		if f.fresh(t.RateStale) {
			*list = append(*list, f.Value)
		}
	}
	for _, n := range c.nodes {
		m := n.model
		if m.LoadAge <= t.LoadStale {
			running = append(running, float64(m.Running))
			queued = append(queued, float64(m.Queued))
			waiting = append(waiting, float64(m.Waiting))
		}
		rates(&rate, m.PrefillRate)
		rates(&slot, m.SlotMs)
		rates(&ram, m.RAMRate)
		rates(&disk, m.DiskRate)
		if len(m.Decode) > 0 && m.DecodeAge <= t.RateStale {
			curves = append(curves, m.Decode)
		}
	}
	k := known{
		running: middle(running, 0, false), queued: middle(queued, 0, false), waiting: middle(waiting, 0, false),
		rate: middle(rate, rateDefault, true), slotMs: middle(slot, slotMsDefault, false),
		ram: middle(ram, ramRateDefault, true), disk: middle(disk, diskRateDefault, true),
		decode: []Pace{{1, paceMsDefault}},
	}
	if len(curves) > 0 {
		slices.SortFunc(curves, func(a, b []Pace) int { return cmp.Compare(paceAt(a, 1), paceAt(b, 1)) })
		k.decode = curves[len(curves)/2]
	}
	return k
}

// middle is the median, of two the worse: the lower one of rates, the higher one of
// times.
func middle(list []float64, otherwise float64, lower bool) float64 {
	if len(list) == 0 {
		return otherwise
	}
	slices.Sort(list)
	if lower {
		return list[(len(list)-1)/2]
	}
	return list[len(list)/2]
}

func (s *State) node(id member.ID) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].ID == id {
			return &s.Nodes[i]
		}
	}
	return nil
}
