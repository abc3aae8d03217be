package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
)

// Requests wait for a starting node's first reports until viewSyncTimeout after it appeared.
// That usually takes milliseconds, whereas missing its cached blocks costs a whole prefill.
const (
	viewSyncTimeout = 2 * time.Second
	viewSyncPoll    = 5 * time.Millisecond
)

// viewSync is the state of the report stream from one node, guarded by peers.mu.
type viewSync struct {
	reconnect chan struct{} // one slot: skips the backoff before the next connection attempt
	deadline  time.Time     // until which requests wait for the reports
	complete  bool          // the stream has delivered block index, load and models
	hasBlocks bool          // its block index was not empty
}

// expect notes that the node has started, or is reachable again.
func (s *viewSync) expect() {
	s.deadline = time.Now().Add(viewSyncTimeout)
	select {
	case s.reconnect <- struct{}{}:
	default:
	}
}

// awaitViews waits until the models and cached blocks of nodes that have just started are
// known, this one included.
func (p *peers) awaitViews(ctx context.Context) {
	for p != nil && p.syncing() {
		select {
		case <-time.After(viewSyncPoll):
		case <-ctx.Done():
			return
		}
	}
}

func (p *peers) syncing() bool {
	now := time.Now()
	if now.Sub(p.opened) < viewSyncTimeout && p.rejoining() {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.views) < 2 {
		return false
	}
	for _, v := range p.mu.views {
		if !v.member.Serves() || now.After(v.sync.deadline) {
			continue
		}
		// Files given by --model are listed only once the default model is chosen.
		listed := v.load.Ready || slices.ContainsFunc(v.cards, func(c api.Model) bool { return c.Default })
		if !v.sync.complete || v.sync.hasBlocks && !listed {
			return true
		}
	}
	return false
}

// rejoining reports whether this node still lacks a view of a node that it expects to find.
func (p *peers) rejoining() bool {
	expected := len(p.node.cfg.Join) > 0 || len(p.cluster.Away()) > 0
	members := p.cluster.Members()
	if len(members) < 2 {
		return expected
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(members, func(m member.Member) bool { return m.Serves() && p.mu.views[m.ID] == nil })
}

// announceBlocks reports newly cached blocks at once: a conversation's next turn may reach
// another node before the next periodic report would.
func (n *Node) announceBlocks() {
	if n.keeper != nil && n.peers.others() > 0 {
		n.told.urgent.notify()
	}
}

// broadcast wakes any number of goroutines. The zero value is ready.
type broadcast struct {
	mu sync.Mutex
	ch chan struct{}
}

// next returns a channel that the next notify closes.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *broadcast) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}
