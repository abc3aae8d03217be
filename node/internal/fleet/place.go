package fleet

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/presence"
	"tandem/internal/routing"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/catalog"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// Router places requests. The prefix match, the decision and its reservation happen under the lock
// of the views.
type Router struct {
	// IsGPUTaken asks a node whether other programs hold the GPU memory that a model needs. It is set
	// before the first request.
	IsGPUTaken func(member.ID, reports.Target) bool

	fleet     *Fleet
	env       *proc.Env
	cache     *kvcache.Cache // nil: no prefix cache
	sequences sequences

	mu       *state // also guards the rest
	policy   scheduler.Policy
	settings routingSettings
	placed   uint64
	homes    scheduler.Homes
}

// Reservation is a prompt that was given to a node at a time.
type Reservation = scheduler.Reservation

// RefusalBackoff is when a client should try again after a node has refused its request.
const RefusalBackoff = routing.RefusalTerm

// predictTime is how long a placement counts as if the node had the blocks already.
const predictTime = 4 * time.Second

// NamedScores are scores with the names of nodes.
func (rt *Router) NamedScores(scores []scheduler.Score) []event.PlaceScore {
	if len(scores) == 0 {
		return nil
	}
	out := make([]event.PlaceScore, len(scores))
	for i, s := range scores {
		out[i] = event.PlaceScore{Node: rt.fleet.Name(s.Node), Seconds: (s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs) / 1000, Cached: s.Cached, Why: s.Why,
			Queue: s.QueueMs / 1000, Forward: s.ForwardMs / 1000, Fetch: s.FetchMs / 1000, Prefill: s.PrefillMs / 1000, Decode: s.DecodeMs / 1000,
			Later: s.LaterMs / 1000, Harm: s.HarmMs / 1000, Others: s.OthersMs / 1000, Evict: s.EvictMs / 1000, Copy: s.CopyMs / 1000, Role: s.RoleMs / 1000}
		if out[i].Seconds > 0 { // a preset's cost is no time
			out[i].Cost = s.Cost / 1000
		}
	}
	return out
}

// KVSource asks the scheduler how this node should get a prompt. If that is a remote prefill,
// release the reservation when it has ended. idle says that the model has no other request here.
func (rt *Router) KVSource(m reports.Target, b *kvcache.Sequence, mayAsk, idle bool) (scheduler.Decision, Reservation, error) {
	now, self := time.Now(), member.ID(rt.env.ID)
	onHand, inRAM := b.LocalBlocks()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	r := scheduler.Request{Model: m.Name, Tokens: len(b.Prompt), BlockTokens: b.Model.BlockTokens, BytesPerToken: b.Model.Shape.Bytes(), StateBytes: b.Model.StateBytesAt(len(b.Prompt))}
	r.Home = rt.homes.Of(m.Digest)
	for _, h := range rt.restorableLocked(b.Checkpoints(), now) {
		if h.Node != self { // of itself this node knows better
			r.Holdings = append(r.Holdings, h)
		}
	}
	r.Holdings = append(r.Holdings, scheduler.Holding{Node: self, Run: onHand, FromRAM: inRAM, FromDisk: onHand - inRAM})
	s := rt.stateLocked(m, now)
	rt.allowGrowthLocked(s, m, len(b.Prompt)+1)
	for i := range s.Nodes {
		s.Nodes[i].PrefixBytes = rt.mu.views[s.Nodes[i].ID].load.KVCapacity.PrefixBytes(b.Retention)
		if s.Nodes[i].ID == self { // what was sent here since the last report is this request, most likely
			for j := range s.Nodes[i].Models {
				s.Nodes[i].Models[j].Sent, s.Nodes[i].Models[j].SentTokens = 0, 0
				if own := &s.Nodes[i].Models[j]; idle && own.Name == m.Name && own.Sharing.Layers > 0 {
					own.Running = 0 // its report may still count the client's last turn
				}
			}
		}
	}
	if !mayAsk {
		s.Disagg = scheduler.DisaggNever
	}
	rt.reserveCheckpointsLocked(s, r, b.Model.Whole())
	d, err := scheduler.Source(s, r, self)
	d.FasterLink = scheduler.FasterLink(s, r, d)
	if err == nil && len(d.Fetch) > 0 && d.Fetch[0].Made {
		from := d.Fetch[0].From
		placed := routing.Placement{Tokens: d.Fetch[0].Tokens, Rate: prefillRate(s, from, m), Assists: true}
		return d, rt.reserveLocked(from, m.Key(), placed, now), nil
	}
	return d, Reservation{}, err
}

// Place asks the scheduler. Release the reservation when the request has ended.
func (rt *Router) Place(m reports.Target, tenant string, tokens []engine.Token, limit, need int, exclude []member.ID, begun bool) (scheduler.Decision, Reservation, error) {
	var checked []member.ID
	for {
		d, reservation, err := rt.place(m, tenant, tokens, limit, need, exclude, checked, begun)
		if !errors.Is(err, errCheckGPU) {
			return d, reservation, err
		}
		if rt.IsGPUTaken(d.Node, m) {
			rt.noteGPUTaken(d.Node, m)
		}
		checked = append(checked, d.Node)
	}
}

// place reserves nothing if it returns errCheckGPU.
func (rt *Router) place(m reports.Target, tenant string, tokens []engine.Token, limit, need int, exclude, checked []member.ID, begun bool) (scheduler.Decision, Reservation, error) {
	now := time.Now()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.placed++
	r := scheduler.Request{Model: m.Name, Tokens: len(tokens), Expected: min(limit, capacity.ResponseTokens), Exclude: exclude, Begun: begun, Keyed: tenant != "", Number: rt.placed, Seed: rand.Uint64()}
	r.Home = rt.homes.Of(m.Digest)
	blocks := rt.matchLocked(m, tenant, tokens, &r, now)
	state := rt.stateLocked(m, now)
	rt.allowGrowthLocked(state, m, need)
	rt.markTakenGPUsLocked(state, m)
	rt.reserveCheckpointsLocked(state, r, blocks.whole)
	rt.addRoutedLocked(state, m, blocks.best)
	r.Queues = rt.withTrafficLocked(nil, state, m, now)
	turn := rt.turnLocked(m, tenant, tokens, blocks, r.BlockTokens, now)
	r.Conversation = turn.Conversation
	r.Conversation.MayPrefetch = r.Conversation.MayPrefetch && rt.env.Config.BackgroundPrefill != "off"
	d, err := rt.policy(state, r)
	if err != nil {
		return d, Reservation{}, rt.explainUnknownLocked(m, err)
	}
	if d.Policy == "cost" && !slices.Contains(checked, d.Node) && rt.loadsOnGPULocked(d.Node, m) {
		return d, Reservation{}, errCheckGPU
	}
	if rt.mu.views[d.Node].member.Serves() { // a request that waits for a sleeper may yet go elsewhere
		rt.mu.index.Predict(d.Node, blocks.on(d.Node), now.Add(predictTime))
	}
	placed := routing.Placement{Tokens: d.Compute, Rate: prefillRate(state, d.Node, m), Blocks: blocks.best, BlockTokens: r.BlockTokens, Turn: turn.Decided(d)}
	return d, rt.reserveLocked(d.Node, m.Key(), placed, now), nil
}

// addRoutedLocked puts the load that this node has routed into a state, for the preset dynamo. Without
// a prefix cache a prompt has no blocks, and the preset relies on load reports.
func (rt *Router) addRoutedLocked(s scheduler.State, m reports.Target, chain []block.ID) {
	for _, node := range s.Nodes {
		for i := range node.Models {
			if known := &node.Models[i]; known.Name == m.Name {
				known.Routed = rt.mu.replicas.Routed(routing.Replica{Node: node.ID, Model: m.Key()}, chain)
			}
		}
	}
}

// explainUnknownLocked names the node of a model that has left since the request found it.
func (rt *Router) explainUnknownLocked(m reports.Target, err error) error {
	if _, unknown := errors.AsType[*scheduler.UnknownModelError](err); unknown {
		if copies := rt.fleet.Catalog.Away(m.Name); len(copies) > 0 {
			return catalog.AwayError(copies)
		}
	}
	return err
}

// stateLocked is what is known of all nodes about one model.
func (rt *Router) stateLocked(m reports.Target, now time.Time) scheduler.State {
	s := rt.emptyStateLocked()
	for id, v := range rt.mu.views {
		node := scheduler.Node{ID: id, Name: v.member.Name, State: v.member.State, Role: v.member.Role, Fixed: v.load.Fixed, GoodAge: now.Sub(v.good)}
		node.PrefixBytes = v.load.KVCapacity.PrefixBytes(kvstore.AnyTier)
		node.Memory, node.Paused = *v.load.Memory, v.load.Paused
		if v.load.Taking != "" { // it is priced by its new role while it finishes the work of the old one
			node.Role = v.load.Taking
		}
		if v.mark.Kind != scheduler.NoMark {
			node.Mark = v.mark
			node.Mark.Age = now.Sub(v.marked)
		}
		if presence.Of(node.State).CanBeWoken {
			rt.fleet.Sleepers.Describe(&node)
		}
		if l := v.model(m, id == s.Entry); l != nil {
			known := rt.currentLocked(v, l, m.Name, m.Key(), now)
			if id == s.Entry { // it may have grown for this request since the report
				known.Context = l.MaxContext()
			}
			known.Evicts = v.load.Victims(l)
			expectLoad(&known, l)
			known.Faults = rt.mu.replicas.Faults(routing.Replica{Node: id, Model: m.Key()}, now)
			known.PromptFaults = rt.mu.replicas.Faults(routing.Replica{Node: id, Model: m.PrefillKey()}, now)
			node.Models = append(rt.computingLocked(v, l, now), known)
		}
		s.Nodes = append(s.Nodes, node)
		for _, l := range v.load.Links {
			age := now.Sub(v.reported(now))
			s.Links = append(s.Links, scheduler.Link{A: id, B: l.From, Goodput: scheduler.Figure{Value: l.Goodput, Age: age}, RTTMs: scheduler.Figure{Value: l.RTTMs, Age: age}})
		}
	}
	shareSlope(s.Nodes, m.Name)
	return s
}

// shareSlope takes what some nodes know of how much longer late tokens of a prompt take for
// those that do not know it yet. A node that has computed a long prompt would else look
// slower than an equal one that never did, and lose the conversation to it.
func shareSlope(nodes []scheduler.Node, model string) {
	var known []float64
	var unknown []*scheduler.Model
	for i := range nodes {
		for j := range nodes[i].Models {
			if m := &nodes[i].Models[j]; m.Name != model {
				continue
			} else if m.PrefillContext > 0 {
				known = append(known, m.PrefillContext)
			} else {
				unknown = append(unknown, m)
			}
		}
	}
	if len(known) == 0 {
		return
	}
	slices.Sort(known)
	for _, m := range unknown {
		m.PrefillContext = known[len(known)/2]
	}
}

// allowGrowthLocked offers the scheduler each node's longest context, at the cost of a reload
// where the loaded one is shorter than need, and of the weights that then leave the GPU.
func (rt *Router) allowGrowthLocked(s scheduler.State, m reports.Target, need int) {
	for _, node := range s.Nodes {
		l := rt.mu.views[node.ID].model(m, node.ID == s.Entry)
		i := slices.IndexFunc(node.Models, func(known scheduler.Model) bool { return known.Name == m.Name })
		if l == nil || i < 0 || l.ContextLimit <= l.Context {
			continue
		}
		known := &node.Models[i]
		known.Context = l.ContextLimit
		if l.Loaded && l.Context < need {
			known.LoadMs = scheduler.EstimatedLoadMs(m.Size)
			if known.Running > 0 { // they have to finish first
				known.LoadMs += l.SlotMs
			}
		}
		if l.FastContext > 0 && need > max(l.FastContext, l.Context) { // its rates are those of the fast layout
			known.LoadMs += capacity.OffloadMs(min(m.Size, int64(need-l.FastContext)*int64(max(l.KVBytes, 0))))
		}
	}
}

// withTrafficLocked returns the queue of each node in a state, with what this node has recently sent there.
func (rt *Router) withTrafficLocked(ahead routing.Ahead, s scheduler.State, m reports.Target, now time.Time) (queues []scheduler.Queue) {
	for _, node := range s.Nodes {
		queues = append(queues, rt.mu.replicas.WithTraffic(routing.Replica{Node: node.ID, Model: m.Key()}, ahead.Of(node.ID), now))
	}
	return queues
}

// prefillRate is that of a model on a node, in tokens/s, or 0 if it is unknown.
func prefillRate(s scheduler.State, id member.ID, m reports.Target) float64 {
	for _, node := range s.Nodes {
		for _, known := range node.Models {
			if node.ID == id && known.Name == m.Name {
				return known.PrefillRate.Value
			}
		}
	}
	return 0
}
