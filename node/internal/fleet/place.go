package fleet

import (
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// Reservation is a prompt that was given to a node at a time.
type Reservation = scheduler.Reservation

// Terms of marks: how long a node gets nothing after it refused, unless it gives a
// sign that it is well before.
const (
	fullTerm       = time.Second
	RefusalBackoff = 5 * time.Second
)

// expectedMax is how long an answer is expected to be, unless it may not be so long.
const expectedMax = 256

// predictTime is how long a placement counts as if the node had the blocks already.
const predictTime = 4 * time.Second

// NamedScores are scores with the names of nodes.
func (fl *Fleet) NamedScores(scores []scheduler.Score) []event.PlaceScore {
	if len(scores) == 0 {
		return nil
	}
	out := make([]event.PlaceScore, len(scores))
	for i, s := range scores {
		out[i] = event.PlaceScore{Node: fl.Name(s.Node), Seconds: (s.QueueMs + s.ForwardMs + s.FetchMs + s.PrefillMs) / 1000, Queue: s.QueueMs / 1000, Fetch: s.FetchMs / 1000, Prefill: s.PrefillMs / 1000, Cached: s.Cached, Why: s.Why}
	}
	return out
}

// CanPin tells whether a block that is not here can be pinned, as another node has it,
// or unpinned, as the nodes have agreed on its pin.
func (fl *Fleet) CanPin(b block.ID, pinned bool) bool {
	if !fl.mesh.IsOpen() {
		return false
	}
	if !pinned {
		return slices.Contains(fl.mesh.Quorum.State().Pins, b.String())
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.mu.index.HeldBeside(member.ID(fl.env.ID), b)
}

// KVSource asks the scheduler how this node should get a prompt. If that is a remote prefill,
// release the reservation when it has ended.
func (fl *Fleet) KVSource(m runner.Target, b *kvcache.Sequence, mayAsk bool) (scheduler.Decision, Reservation, error) {
	now, self := time.Now(), member.ID(fl.env.ID)
	onHand, inRAM := b.LocalBlocks()
	fl.mu.Lock()
	defer fl.mu.Unlock()
	r := scheduler.Request{Model: m.Name, Tokens: len(b.Prompt), BlockTokens: b.Model.BlockTokens, BytesPerToken: b.Model.Shape.Bytes(), StateBytes: b.Model.StateBytes}
	for _, h := range fl.restorableLocked(fl.mu.index.Match(b.IDs, now), b.Checkpoints()) {
		if h.Node != self { // of itself this node knows better
			r.Holdings = append(r.Holdings, h)
		}
	}
	r.Holdings = append(r.Holdings, scheduler.Holding{Node: self, Run: onHand, FromRAM: inRAM, FromDisk: onHand - inRAM})
	s := fl.stateLocked(m, now)
	fl.allowGrowthLocked(s, m, len(b.Prompt)+1)
	for i := range s.Nodes {
		s.Nodes[i].PrefixBytes = fl.mu.views[s.Nodes[i].ID].load.KVCapacity.PrefixBytes(b.Retention)
		if s.Nodes[i].ID == self { // what was sent here since the last report is this request, most likely
			for j := range s.Nodes[i].Models {
				s.Nodes[i].Models[j].Sent, s.Nodes[i].Models[j].SentTokens = 0, 0
			}
		}
	}
	if !mayAsk {
		s.Disagg = scheduler.DisaggNever
	}
	reserveCheckpoints(s, r)
	d, err := scheduler.Source(s, r, self)
	if err == nil && len(d.Fetch) > 0 && d.Fetch[0].Made {
		return d, fl.reserveLocked(d.Fetch[0].From, m.Key(), d.Fetch[0].Tokens, now), nil
	}
	return d, Reservation{}, err
}

// RecordRefusal notes that a node did not take a request for a model, or lost it.
func (fl *Fleet) RecordRefusal(node member.ID, m runner.Target, err error) {
	if !fl.mesh.IsOpen() {
		return
	}
	var known *contract.Error
	switch {
	case rpc.IsPaused(err): // a mark would also keep others from fetching its KV
	case rpc.IsNodeFault(err):
		fl.RecordFailure(node, m.Key())
	case errors.As(rpc.Refusal("", err), &known) && known.Status == http.StatusTooManyRequests:
		fl.mark(node, scheduler.Mark{Kind: scheduler.Full, Term: fullTerm})
	default:
		fl.mark(node, scheduler.Mark{Kind: scheduler.Refused, Term: RefusalBackoff})
	}
	fl.env.Events.Emit(event.RequestRefused{Node: fl.Name(node), Reason: err.Error()})
}

// Place asks the scheduler. Release the reservation when the request has ended.
func (fl *Fleet) Place(m runner.Target, tenant string, tokens []engine.Token, limit, need int, exclude []member.ID, begun bool) (scheduler.Decision, Reservation, error) {
	now := time.Now()
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.placed++
	r := scheduler.Request{Model: m.Name, Tokens: len(tokens), Expected: min(limit, expectedMax), Exclude: exclude, Begun: begun, Keyed: tenant != "", Number: fl.mu.placed, Seed: rand.Uint64()}
	r.Home = fl.mu.homes.Of(m.Digest)
	chain := fl.matchLocked(m, tenant, tokens, &r, now)
	state := fl.stateLocked(m, now)
	fl.allowGrowthLocked(state, m, need)
	reserveCheckpoints(state, r)
	d, err := fl.mu.policy(state, r)
	if err != nil {
		return d, Reservation{}, fl.explainUnknownLocked(m, err)
	}
	fl.mu.index.Predict(d.Node, chain, now.Add(predictTime))
	return d, fl.reserveLocked(d.Node, m.Key(), d.Compute, now), nil
}

// explainUnknownLocked names the node of a model that has left since the request found it.
func (fl *Fleet) explainUnknownLocked(m runner.Target, err error) error {
	if _, unknown := errors.AsType[*scheduler.UnknownModelError](err); unknown {
		if copies := fl.awayLocked(m.Name); len(copies) > 0 {
			return AwayError(copies)
		}
	}
	return err
}

// Release says that what was given to nodes is no more load of theirs. Many short ones
// between two of its reports would look like a full queue.
func (fl *Fleet) Release(load ...Reservation) {
	if len(load) == 0 {
		return // there was no choice
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, g := range load {
		fl.mu.ledger.Release(g, time.Now())
	}
}

// matchLocked fills in which nodes have cached a prefix of the prompt, and returns the
// prompt's block ids. Where nodes use different KV formats, the one with the longest cached
// prefix counts.
func (fl *Fleet) matchLocked(m runner.Target, tenant string, tokens []engine.Token, r *scheduler.Request, now time.Time) (best []block.ID) {
	if fl.cache == nil {
		return nil
	}
	key, longest := fl.cache.Key, -1
	for _, l := range fl.kvFormatsLocked(m) {
		chain := key.Chain(key.Root(l.Fingerprint, tenant), tokens, l.BlockTokens)
		checkpoints := block.Checkpoints{Key: key, Tokens: tokens, Blocks: chain, BlockTokens: l.BlockTokens, StateBytes: l.StateBytes}
		holdings, cached := fl.restorableLocked(fl.mu.index.Match(chain, now), checkpoints), 0
		for _, h := range holdings {
			cached = max(cached, (h.Run-h.Predicted)*l.BlockTokens)
		}
		if cached > longest {
			best, longest = chain, cached
			r.Holdings, r.BlockTokens, r.BytesPerToken, r.StateBytes = holdings, l.BlockTokens, l.KVBytes, max(l.StateBytes, 0)
		}
	}
	return best
}

// kvFormatsLocked returns one report for each KV fingerprint of a model. Those of nodes that
// have it loaded come first: the others report their settings at the time they last had.
// Legacy fingerprints come last.
func (fl *Fleet) kvFormatsLocked(m runner.Target) (formats []*ModelLoad) {
	var legacy []*ModelLoad
	add := func(l *ModelLoad) {
		if !slices.ContainsFunc(formats, func(o *ModelLoad) bool { return o.Fingerprint == l.Fingerprint }) {
			formats = append(formats, l)
		}
	}
	for _, loaded := range []bool{true, false} {
		for id, v := range fl.mu.views {
			l := v.model(m, id == member.ID(fl.env.ID))
			if l == nil || l.Loaded != loaded || l.BlockTokens <= 0 || l.Fingerprint == (block.Fingerprint{}) {
				continue
			}
			if add(l); l.LegacyFingerprint != (block.Fingerprint{}) {
				legacy = append(legacy, &ModelLoad{Fingerprint: l.LegacyFingerprint, BlockTokens: l.BlockTokens, KVBytes: l.KVBytes})
			}
		}
	}
	for _, l := range legacy {
		add(l)
	}
	return formats
}

// stateLocked is what is known of all nodes about one model.
func (fl *Fleet) stateLocked(m runner.Target, now time.Time) scheduler.State {
	s := fl.emptyStateLocked()
	for id, v := range fl.mu.views {
		node := scheduler.Node{ID: id, Name: v.member.Name, State: v.member.State, Role: v.member.Role, Fixed: v.load.Fixed, GoodAge: now.Sub(v.good)}
		node.PrefixBytes = v.load.KVCapacity.PrefixBytes(kvstore.AnyTier)
		node.Memory, node.Paused = fl.memoryLocked(v), v.load.Paused
		if v.load.Taking != "" { // it finishes what it has of its old part
			node.Role, node.Fixed = v.load.Taking, true
		}
		if v.mark.Kind != scheduler.NoMark {
			node.Mark = v.mark
			node.Mark.Age = now.Sub(v.marked)
		}
		if node.State == member.Sleeping {
			fl.asleepLocked(v, &node, now)
		}
		if l := v.model(m, id == s.Entry); l != nil {
			known := fl.currentLocked(v, l, m.Name, m.Key(), now)
			if id == s.Entry { // it may have grown for this request since the report
				known.Context = l.MaxContext()
			}
			known.Evicts = v.evicts(l, node.Memory)
			expectLoad(&known, l)
			known.Faults, known.PromptFaults = v.faults[m.Key()].known(now), v.faults[m.PrefillKey()].known(now)
			node.Models = append(fl.computingLocked(v, l, now), known)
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
