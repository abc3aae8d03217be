package fleet

import (
	"context"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
)

// Requests wait for a starting node's first reports until viewSyncTimeout after it appeared.
// That usually takes milliseconds, whereas missing its cached blocks costs a whole prefill.
const (
	viewSyncTimeout = 2 * time.Second
	viewSyncPoll    = 5 * time.Millisecond
	// gossipLag is how much later than a peer's first call a woken node may learn the states of its peers.
	gossipLag = 250 * time.Millisecond
)

// viewSync is the state of the report stream from one node, guarded by Fleet.mu.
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

// AwaitViews waits until the models and cached blocks of nodes that have just started are
// known, this one included.
func (fl *Fleet) AwaitViews(ctx context.Context) {
	for fl.Syncing() {
		select {
		case <-time.After(viewSyncPoll):
		case <-ctx.Done():
			return
		}
	}
}

// Syncing reports whether AwaitViews would wait.
func (fl *Fleet) Syncing() bool {
	return fl.mesh.IsOpen() && fl.syncing()
}

func (fl *Fleet) syncing() bool {
	now := time.Now()
	if now.Sub(fl.mesh.Opened) < viewSyncTimeout && fl.rejoining() {
		return true
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if len(fl.mu.views) < 2 {
		return false
	}
	for _, v := range fl.mu.views {
		can := presence.Of(v.member.State)
		mayHaveReturned := !can.TakesRequests && !can.CanBeWoken && now.Sub(fl.mu.reconnected) < gossipLag
		if mayHaveReturned {
			return true
		}
		if !can.TakesRequests || now.After(v.sync.deadline) {
			continue
		}
		if !v.sync.complete || v.sync.hasBlocks && !v.listed() {
			return true
		}
	}
	return false
}

// listed is false until the node has chosen its default model: only then does it list the files
// of --model.
func (v *view) listed() bool {
	return v.load.Ready || slices.ContainsFunc(v.cards, func(c contract.Model) bool { return c.Default })
}

// HeardPeers reports whether the peers that this node expects have listed their models.
func (fl *Fleet) HeardPeers() bool {
	if !fl.mesh.IsOpen() {
		return true
	}
	if fl.rejoining() {
		return false
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		if id != member.ID(fl.env.ID) && v.member.Serves() && !(v.sync.complete && v.listed()) {
			return false
		}
	}
	return true
}

// rejoining reports whether this node still lacks a view of a node that it expects to find.
func (fl *Fleet) rejoining() bool {
	expected := len(fl.env.Config.Join) > 0 || len(fl.mesh.Gossip.Away()) > 0
	members := fl.mesh.Gossip.Members()
	if len(members) < 2 {
		return expected
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return slices.ContainsFunc(members, func(m member.Member) bool { return m.Serves() && fl.mu.views[m.ID] == nil })
}

// AnnounceBlocks reports newly cached blocks at once: a conversation's next turn may reach
// another node before the next periodic report would.
func (fl *Fleet) AnnounceBlocks() {
	if fl.cache != nil && fl.Others() > 0 {
		fl.ReportNow()
	}
}

// ReportNow ends the pause between two reports on all streams. It also ends a rest of the cluster,
// so call it only after a change.
func (fl *Fleet) ReportNow() {
	fl.env.Activity.Touch()
	fl.urgent.notify()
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
