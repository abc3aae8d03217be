package node

import (
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/models"
	"tandem/scheduler"
)

// placement says which node decodes and who computes the prompt.
type placement struct {
	node            member.ID
	here            bool
	Decode, Prefill string // names for people; Prefill is "local" where that is Decode
	Reason          string

	estimateMs float64           // until the first token; 0: there was no choice
	scores     []scheduler.Score // of all nodes that were looked at; none where there was no choice

	loading time.Duration // for which another node loaded the model first

	load  []grant // what counts as load of nodes until the request has ended
	noted bool    // what the node that decodes said was added
}

// grant is a prompt that was given to a node at a time.
type grant struct {
	node  member.ID
	model string // its file
	at    time.Time
}

// besides adds the node of another prompt of the same request.
func (p *placement) besides(o *placement) {
	known := o.node == p.node || slices.ContainsFunc(p.load, func(g grant) bool { return g.node == o.node })
	p.load = append(p.load, o.load...)
	p.loading = max(p.loading, o.loading)
	if known {
		return
	}
	p.Reason += "; other prompts by " + o.Decode
}

// told adds what the node that decodes says of the first prompt: who computes it, if
// another node does, and how its KV comes there.
func (p *placement) told(prefill, reason string) {
	if p.noted {
		return
	}
	p.noted = true
	if prefill != "" {
		p.Prefill = prefill
	}
	if reason != "" {
		p.Reason += "; " + reason
	}
}

// find finds a model that a request names: here, or on other nodes.
func (n *Node) find(name string) (target, error) {
	m, err := n.store.Resolve(name)
	if err == nil {
		return target{Model: m, here: true}, nil
	}
	if errors.Is(err, models.ErrNotFound) {
		t, ok, several := n.peers.meant(name, true)
		if several != nil {
			return target{}, several
		}
		if ok {
			return n.peerTarget(t)
		}
		var pulling *pullingError
		if errors.As(n.Ready(), &pulling) && pulling.means(name) {
			return target{}, pulling
		}
	}
	return target{}, err
}

// othersServe tells whether other nodes have a model, too, and could take requests.
func (n *Node) othersServe(m target) bool { return len(n.peers.holders(m)) > 0 }

// place chooses the node for a sequence of tokens behind which at most limit are
// generated, 0: until the context is full. Excluded nodes have refused it. begun:
// the request was accepted before, and this is to go on with its answer.
func (n *Node) place(u *use, tenant string, tokens []engine.Token, limit int, exclude []member.ID, begun bool) (placement, error) {
	self := member.ID(n.id)
	if u.model.here && !n.othersServe(u.model) {
		if slices.Contains(exclude, self) {
			return placement{}, api.Busy(http.StatusServiceUnavailable, time.Second, "model %s cannot answer now; try again", u.model.Name)
		}
		reason := "this is the only node"
		if n.peers.others() > 0 {
			reason = "no other node that answers has this model"
		}
		return placement{node: self, here: true, Decode: n.cfg.Name, Prefill: "local", Reason: reason}, nil
	}
	if !u.model.here { // it may have come meanwhile; this request has only its vocabulary
		exclude = append(slices.Clip(exclude), self)
	}
	var outdated []member.ID
	if u.noDiskCache {
		outdated = n.peers.ignoringNoDiskCache(u.model)
	}
	d, load, err := n.peers.decide(u.model, tenant, tokens, limit, u.need, slices.Concat(exclude, outdated), begun)
	if err != nil {
		return placement{}, n.peers.explainNoDiskCache(outdated, err)
	}
	return placement{load: []grant{load}, node: d.Node, here: d.Node == self, Decode: n.peers.name(d.Node), Prefill: "local", Reason: d.Reason, estimateMs: d.EstimateMs, scores: d.Scores}, nil
}

// Terms of marks: how long a node gets nothing after it refused, unless it gives a
// sign that it is well before.
const (
	fullTerm    = time.Second
	refusedTerm = 5 * time.Second
)

// refusedBy notes that a node did not take a request for a model, or lost it.
func (n *Node) refusedBy(node member.ID, m target, err error) {
	if n.peers == nil {
		return
	}
	var known *api.Error
	switch {
	case faulty(err):
		n.peers.failed(node, m.file())
	case errors.As(refusal("", err), &known) && known.Status == http.StatusTooManyRequests:
		n.peers.mark(node, scheduler.Mark{Kind: scheduler.Full, Term: fullTerm})
	default:
		n.peers.mark(node, scheduler.Mark{Kind: scheduler.Refused, Term: refusedTerm})
	}
	n.events.emit(RequestRefused{Node: n.peers.name(node), Reason: err.Error()})
}

// faulty tells whether a node could not load a model, or its engine broke. Else it is gone,
// stops, or has no place, which its reports tell.
func faulty(err error) bool {
	var lost *lostError
	var said saidError
	var known *api.Error
	var full *engine.QueueFullError
	switch {
	case errors.As(err, &said):
		return said != movedStopping
	case errors.As(err, &lost):
		return lost.broken
	}
	return !errors.As(err, &known) && !errors.As(err, &full) && !errors.Is(err, engine.ErrClosed)
}

// decide asks the scheduler. The grant is for ended, once the request has.
func (p *peers) decide(m target, tenant string, tokens []engine.Token, limit, need int, exclude []member.ID, begun bool) (scheduler.Decision, grant, error) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.placed++
	r := scheduler.Request{Model: m.Name, Tokens: len(tokens), Expected: min(limit, expectedMax), Exclude: exclude, Begun: begun, Number: p.mu.placed, Seed: rand.Uint64()}
	chain := p.matchLocked(m, tenant, tokens, &r, now)
	state := p.stateLocked(m, now)
	p.allowGrowthLocked(state, m, need)
	d, err := p.mu.policy(state, r)
	if err != nil {
		return d, grant{}, err
	}
	p.mu.ledger.Gave(d.Node, m.file(), d.Compute, now)
	p.mu.index.Predict(d.Node, chain, now.Add(predictTime))
	return d, grant{d.Node, m.file(), now}, nil
}

// ended says that what was given to nodes is no more load of theirs. Many short ones
// between two of its reports would look like a full queue.
func (p *peers) ended(load ...grant) {
	if len(load) == 0 {
		return // there was no choice
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range load {
		p.mu.ledger.Ended(g.node, g.model, g.at)
	}
}

// expectedMax is how long an answer is expected to be, unless it may not be so long.
const expectedMax = 256

// predictTime is how long a placement counts as if the node had the blocks already.
const predictTime = 4 * time.Second

// matchLocked fills in which nodes have cached a prefix of the prompt, and returns the
// prompt's block ids. Where nodes use different KV formats, the one with the longest cached
// prefix counts.
func (p *peers) matchLocked(m target, tenant string, tokens []engine.Token, r *scheduler.Request, now time.Time) (best []block.ID) {
	if p.node.keeper == nil {
		return nil
	}
	key, longest := p.node.keeper.key, -1
	for _, l := range p.kvFormatsLocked(m) {
		chain := key.Chain(key.Root(l.Fingerprint, tenant), tokens, l.BlockTokens)
		holdings, cached := p.mu.index.Match(chain, now), 0
		for _, h := range holdings {
			cached = max(cached, (h.Run-h.Predicted)*l.BlockTokens)
		}
		if cached > longest {
			best, longest = chain, cached
			r.Holdings, r.BlockTokens, r.BytesPerToken = holdings, l.BlockTokens, l.KVBytes
		}
	}
	return best
}

// kvFormatsLocked returns one report for each KV fingerprint of a model. Those of nodes that
// have it loaded come first: the others report their settings at the time they last had.
func (p *peers) kvFormatsLocked(m target) (formats []*modelLoad) {
	for _, loaded := range []bool{true, false} {
		for id, v := range p.mu.views {
			l := v.model(m, id == member.ID(p.node.id))
			if l == nil || l.Loaded != loaded || l.BlockTokens <= 0 || l.Fingerprint == (block.Fingerprint{}) {
				continue
			}
			if !slices.ContainsFunc(formats, func(o *modelLoad) bool { return o.Fingerprint == l.Fingerprint }) {
				formats = append(formats, l)
			}
		}
	}
	return formats
}

// stateLocked is what is known of all nodes about one model.
func (p *peers) stateLocked(m target, now time.Time) scheduler.State {
	s := scheduler.State{Entry: member.ID(p.node.id), Transfers: p.node.keeper != nil, Disagg: scheduler.Disagg(p.node.cfg.Disagg)}
	for id, v := range p.mu.views {
		node := scheduler.Node{ID: id, Name: v.member.Name, State: v.member.State, Role: v.member.Role, Fixed: v.load.Fixed, GoodAge: now.Sub(v.good)}
		node.PrefixBytes = v.load.KVCapacity.prefixBytes(kvstore.AnyTier)
		if v.load.Taking != "" { // it finishes what it has of its old part
			node.Role, node.Fixed = v.load.Taking, true
		}
		if v.mark.Kind != scheduler.NoMark {
			node.Mark = v.mark
			node.Mark.Age = now.Sub(v.marked)
		}
		if l := v.model(m, id == s.Entry); l != nil {
			known := l.known(m.Name, now.Sub(v.loaded))
			if id == s.Entry { // it may have grown for this request since the report
				known.Context = l.maxContext()
			}
			known.Sent, known.SentTokens = p.mu.ledger.Sent(id, m.file())
			known.Running = max(0, known.Running-p.mu.ledger.Over(id, m.file()))
			known.Faults, known.PromptFaults = v.faults[m.file()].known(now), v.faults[m.prompts()].known(now)
			node.Models = append(v.computing(l, now), known)
		}
		s.Nodes = append(s.Nodes, node)
		for _, l := range v.load.Links {
			age := now.Sub(v.loaded)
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

// computing are the models of a node, besides that of a request, that compute there.
func (v *view) computing(besides *modelLoad, now time.Time) (out []scheduler.Model) {
	for i := range v.load.Models {
		if l := &v.load.Models[i]; l != besides && l.Running+l.Queued > 0 {
			out = append(out, l.known("another: "+l.Name, now.Sub(v.loaded)))
		}
	}
	return out
}
