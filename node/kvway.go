package node

import (
	"time"

	"tandem/cluster/member"
	"tandem/kvstore"
	"tandem/node/engine"
	"tandem/scheduler"
	"tandem/xfer"
)

// kvWay is how one sequence of this node gets the KV of its prompt from another one:
// what that holds, or what it computes for this prompt.
type kvWay struct {
	node   *Node
	model  target
	kept   *keptModel
	label  string
	tenant string
	tokens []engine.Token
	fetch  scheduler.Fetch
	others []scheduler.Fetch // of the same, from nodes that have some of it, too
	reason string

	retention kvstore.Retention
	prefill   *remotePrefill // once it is ordered
}

// chooseWay decides, when a sequence is about to begin here, whether another node
// gives, or computes, what this one lacks. Nil: this node computes it. mayAsk: another
// node may be asked to compute; those that compute for others do not pass that on.
func (n *Node) chooseWay(m target, label string, b *sequenceBlocks, mayAsk bool) *kvWay {
	if n.peers == nil || n.peers.known() < 2 {
		return nil
	}
	d, err := n.peers.source(m, b, mayAsk)
	if err != nil {
		return nil // this node's own figures are not known yet
	}
	if mayAsk && len(d.Ways) > 1 { // else the request is another node's, which tells of its own choice
		n.events.emit(KVWayChosen{ID: label, Model: m.Name, PromptTokens: len(b.prompt), Ways: n.peers.named(d.Ways), Reason: d.Reason})
	}
	if len(d.Fetch) == 0 {
		return nil
	}
	return &kvWay{node: n, model: m, kept: b.model, label: label, tenant: b.tenant, tokens: b.prompt, fetch: d.Fetch[0], others: d.Fetch[1:], reason: d.Reason,
		retention: b.retention}
}

// source asks the scheduler how this node should get a prompt.
func (p *peers) source(m target, b *sequenceBlocks, mayAsk bool) (scheduler.Decision, error) {
	now, self := time.Now(), member.ID(p.node.id)
	onHand := b.run.Len()
	_, onDisk := b.found()
	inRAM := onHand - int(onDisk/int64(b.model.size*b.model.shape.Bytes()))
	p.mu.Lock()
	defer p.mu.Unlock()
	r := scheduler.Request{Model: m.Name, Tokens: len(b.prompt), BlockTokens: b.model.size, BytesPerToken: b.model.shape.Bytes()}
	for _, h := range p.mu.index.Match(b.ids, now) {
		if h.Node != self { // of itself this node knows better
			r.Holdings = append(r.Holdings, h)
		}
	}
	r.Holdings = append(r.Holdings, scheduler.Holding{Node: self, Run: onHand, FromRAM: inRAM, FromDisk: onHand - inRAM})
	s := p.stateLocked(m, now)
	for i := range s.Nodes {
		s.Nodes[i].PrefixBytes = p.mu.views[s.Nodes[i].ID].load.KVCapacity.prefixBytes(b.retention)
		if s.Nodes[i].ID == self { // what was sent here since the last report is this request, most likely
			for j := range s.Nodes[i].Models {
				s.Nodes[i].Models[j].Sent, s.Nodes[i].Models[j].SentTokens = 0, 0
			}
		}
	}
	if !mayAsk {
		s.Disagg = scheduler.DisaggNever
	}
	d, err := scheduler.Source(s, r, self)
	if err == nil && len(d.Fetch) > 0 && d.Fetch[0].Made {
		p.mu.ledger.Gave(d.Fetch[0].From, m.file(), d.Fetch[0].Tokens, now)
	}
	return d, err
}

// tokensThen is how many tokens of the prompt will be there when everything came.
func (w *kvWay) tokensThen() int {
	return (w.fetch.First + w.fetch.Blocks) * w.kept.size
}

// prefilled notes whether a node has computed a prompt: one that refuses is not asked each
// time. It may answer nevertheless.
func (w *kvWay) prefilled(err *xfer.PullError) {
	switch {
	case err == nil:
		w.node.peers.worked(w.fetch.From, w.model.prompts())
	case err.Outcome == xfer.PullRefused || err.Outcome == xfer.PullMismatch:
		w.node.peers.failed(w.fetch.From, w.model.prompts())
	}
}

// named are ways with the names of nodes.
func (p *peers) named(ways []scheduler.Way) []KVWay {
	out := make([]KVWay, len(ways))
	for i, w := range ways {
		out[i] = KVWay{Kind: string(w.Kind), Seconds: w.Ms / 1000}
		if w.From != "" {
			out[i].From = p.name(w.From)
		}
	}
	return out
}
