package scheduler

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// Routing charges each request for a whole load, so no short request ever takes a model to a faster
// node. The planner adds up what they lose, and has that node load the model by the rule of
// capacity.Regret. The old replica serves meanwhile, and expires once routing has left it.

const (
	// moveGain is the share of a request's time that a node must save. The measured rates of equal
	// nodes differ by up to a fifth.
	moveGain = 0.3
	// moveIdle is how long after its last request a model is still moved.
	moveIdle = 5 * time.Minute
	// moveRequests is the number of requests after which one counts a third in a model's usual request.
	moveRequests = 8
	// A GPU that was not measured is assumed to take at least this long for a token, however small the model.
	assumedDecodeMsMin, assumedPrefillMsMin = 5, 0.1
)

// ModelMove is a node that would serve a model much faster than those that have it loaded.
type ModelMove struct {
	Model  string    `json:"model"`
	Digest string    `json:"digest"`
	From   member.ID `json:"from"`
	To     member.ID `json:"to"`
	// Gain is the share of a request's time that To saves, and Tokens the context that it should cover.
	Gain   float64 `json:"gain"`
	Tokens int     `json:"tokens"`
	// LostMs is what requests have lost so far, and CostMs what the move takes.
	LostMs float64 `json:"lost_ms"`
	CostMs float64 `json:"cost_ms"`
	// Due says that To should load the model now, or with Copy fetch its file first.
	Due  bool `json:"due,omitempty"`
	Copy bool `json:"copy,omitempty"`
}

// moveState is what the planner remembers of a model's requests.
type moveState struct {
	regret capacity.Regret
	usual  PlanLoad  // its recent requests, of which older ones count less
	used   time.Time // by the plan's clock
	target member.ID // of a move that is due, or whose load has not ended
}

// planMoves finds a faster node for each model that runs whole.
func (c *cluster) planMoves() {
	c.plan.clock = c.in.Previous.clock.Add(c.in.Elapsed)
	for _, m := range c.models {
		s, served := c.in.Previous.moves[m.digest], c.in.Served[m.digest]
		if served.Requests > 0 {
			s.usual = s.usual.faded(moveRequests / (moveRequests + served.Requests)).Plus(served)
			s.used = c.plan.clock
		}
		if s.usual.Requests > 0 && m.footprint > 0 {
			c.planMove(m, &s, served)
			c.plan.moves[m.digest] = s
		}
	}
}

func (l PlanLoad) faded(share float64) PlanLoad {
	return PlanLoad{Requests: l.Requests * share, PromptTokens: l.PromptTokens * share, CachedTokens: l.CachedTokens * share, AnswerTokens: l.AnswerTokens * share}
}

func (c *cluster) planMove(m *clusterModel, s *moveState, served PlanLoad) {
	var before ModelMove
	if i := slices.IndexFunc(c.in.Previous.Moves, func(o ModelMove) bool { return o.Digest == m.digest }); i >= 0 {
		before = c.in.Previous.Moves[i]
	}
	if before.Due {
		s.target = before.To
	}
	// A move counts once its load has ended. If the node is lost before, the next one need not wait.
	if n := c.node(s.target); n == nil || !n.isLoading(m) {
		if n != nil && n.runsAtFullSpeed(m) {
			s.regret.Moved(c.plan.clock)
		}
		s.target = ""
	}
	move, found := c.bestMove(m, demandOf(s.usual, time.Second), before.To)
	if !found {
		s.regret.Clear()
		return
	}
	if served.Requests > 0 {
		s.regret.Add(move.Gain, served.Requests*c.node(move.From).requestMs(m, demandOf(served, time.Second)))
	}
	// A copy that has begun is finished. Otherwise nothing happens for a model that is no longer in use.
	goesOn, to := before.Due && before.To == move.To, c.node(move.To)
	if c.plan.clock.Sub(s.used) >= moveIdle && !(goesOn && move.Copy) {
		return
	}
	move.LostMs = s.regret.LostMs()
	move.Due = s.regret.Pays(move.CostMs, c.plan.clock) && (goesOn || !to.busy)
	if p := to.placement(m, PlacedReserved); move.Due && !p.Loaded {
		to.charge(p)
		to.busy = true
		if p.Copy {
			to.disk -= m.size
			to.budget -= m.size
		}
	}
	c.plan.Moves = append(c.plan.Moves, move)
}

// bestMove compares the fastest node that has a model, or is about to, with all that could take it.
// Of similar ones it prefers the last choice, and then one that has the file.
func (c *cluster) bestMove(m *clusterModel, usual demand, last member.ID) (best ModelMove, found bool) {
	var from *site
	var fromMs float64
	for _, p := range c.plan.Of(m.digest) {
		n := c.node(p.Node)
		if p.Stage || p.Kind == PlacedReserved || n.PrefillOnly {
			continue
		}
		if ms := n.requestMs(m, usual); ms > 0 && (from == nil || ms < fromMs) {
			from, fromMs = n, ms
		}
	}
	if from == nil {
		return ModelMove{}, false
	}
	var bestMs float64
	for _, n := range c.nodes {
		costMs, possible := c.moveCost(m, n, usual)
		ms := n.prospectMs(m, usual)
		if !possible || n == from || ms <= 0 || ms > (1-moveGain)*fromMs {
			continue
		}
		move := ModelMove{Model: m.name, Digest: m.digest, From: from.ID, To: n.ID, Gain: 1 - ms/fromMs, Tokens: int(usual.prompt), CostMs: costMs, Copy: n.file(m.digest) == nil}
		if n.ID == last {
			ms /= capacity.SpeedMargin
		}
		if move.Copy {
			ms /= 1 - moveGain
		}
		if !found || ms < bestMs {
			best, bestMs, found = move, ms, true
		}
	}
	return best, found
}

// moveCost is the time that it takes to bring a model to a node, and to reload what that evicts.
func (c *cluster) moveCost(m *clusterModel, n *site, usual demand) (ms float64, possible bool) {
	f, p := cmp.Or(n.file(m.digest), &ClusterFile{}), n.placement(m, PlacedReserved)
	switch {
	case !n.Moves, n.Manual, !n.accepts(p), f.Stopped, slices.Contains(n.GPUTaken, m.digest), c.promised(n, m):
		return 0, false
	case f.FastContext > 0 && usual.prompt > float64(f.FastContext):
		return 0, false
	case c.plan.On(n.ID, m.digest) != nil:
		return m.loadMs, n.cramped(m) && n.Failed[m.digest] == ""
	case p.Copy && (slices.Contains(n.Removed, m.digest) || slices.Contains(c.in.Asleep, m.digest) || m.size > min(n.disk, n.budget)):
		return 0, false
	case p.Copy:
		ms = m.copyMs()
	}
	// The pool evicts in the order of the residents, so a model in use shields those behind it.
	free := n.free
	for _, r := range n.Memory.Residents {
		if r.Kind == OccupantReplica {
			continue
		}
		if free.Holds(p.takes()) || !r.unused() {
			break
		}
		free = free.Plus(r.takes())
		ms += capacity.LoadMs(r.LoadMs, r.HostBytes+r.GPUBytes)
	}
	return ms + m.loadMs, free.Holds(p.takes())
}

// promised reports whether another model that is in use has its next load on a node.
func (c *cluster) promised(n *site, m *clusterModel) bool {
	return slices.ContainsFunc(c.plan.Homes, func(h Home) bool {
		there := slices.ContainsFunc(h.Parts, func(p HomePart) bool { return p.Node == n.ID })
		return there && h.Due && h.Digest != m.digest && c.model(h.Digest).demand >= capacity.UnusedDemand
	})
}

// unused reports whether a resident gives way to a model that moves.
func (r Occupant) unused() bool {
	return !r.ofPipeline() && !r.Busy && !r.Loading && !r.Held && !r.Pinned && r.Demand < capacity.UnusedDemand
}

func (n *site) cramped(m *clusterModel) bool {
	return cmp.Or(n.file(m.digest), &ClusterFile{}).Cramped
}

func (n *site) isLoading(m *clusterModel) bool {
	return slices.ContainsFunc(n.Memory.Residents, func(r Occupant) bool { return r.Digest == m.digest && r.Loading })
}

func (n *site) runsAtFullSpeed(m *clusterModel) bool { return n.holds(m.digest) && !n.cramped(m) }

// prospectMs is requestMs after a move to n; 0: unknown. Rates that a node has not measured are scaled
// from another model, and may be far off. A GPU then gets the benefit of the doubt, since only a load
// can measure it. A CPU does not.
func (n *site) prospectMs(m *clusterModel, d demand) float64 {
	f, assumed := cmp.Or(n.file(m.digest), &ClusterFile{}), n.assumedMs(m, d)
	switch {
	case f.Cramped: // its rates are those of the cramped layout
		return assumed
	case f.Measured:
		return n.requestMs(m, d)
	case assumed > 0:
		return min(assumed, n.requestMs(m, d))
	}
	return 0
}

// requestMs is the time of a request that has a node to itself; 0: unknown.
func (n *site) requestMs(m *clusterModel, d demand) float64 {
	speed := cmp.Or(n.file(m.digest), &ClusterFile{}).Speed
	if !between(speed.PrefillRate.Value, 1e-3, rateHigh) || !saneCurve(speed.Decode) {
		return n.assumedMs(m, d)
	}
	measured := planNode{rate: speed.PrefillRate.Value, context: saneContext(speed.PrefillContext), decode: speed.Decode, decodeContext: saneContext(speed.DecodeContext)}
	return measured.prefillMs(d) + d.answer*measured.itl(1, d)
}

// assumedMs is requestMs on a typical GPU. It is 0 if most of the model would not be on a GPU.
func (n *site) assumedMs(m *clusterModel, d demand) float64 {
	p := n.placement(m, PlacedReserved)
	if f := n.file(m.digest); f != nil { // as if it were loaded now
		p.HostBytes, p.GPUBytes = f.HostBytes, f.GPUBytes
	}
	if !p.onGPU() {
		return 0
	}
	gpu, cpu := float64(min(m.size, p.GPUBytes)), float64(max(0, m.size-p.GPUBytes))
	prefillMs := max(assumedPrefillMsMin, 1000*(gpu/capacity.GPUPrefill+cpu/capacity.CPUPrefill))
	decodeMs := max(assumedDecodeMsMin, 1000*(gpu/capacity.GPUDecode+cpu/capacity.CPUDecode))
	return d.compute*prefillMs + d.answer*decodeMs
}
