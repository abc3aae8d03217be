package quorum

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
)

// A sole voter commits on its own disk. It therefore waits for a second copy before it acknowledges
// a change, so that the change outlives that disk. The change is committed either way: the wait is
// bounded and cannot fail.

// copyLimit bounds the wait for a second copy. Gossip notices a lost node sooner.
func (c Config) copyLimit() time.Duration { return 5 * c.Heartbeat }

// awaitSecondCopy runs on the leader. It returns once a peer has stored all that is committed now,
// or no peer is left that could.
func (q *Quorum) awaitSecondCopy(ctx context.Context, k *core, limit time.Duration) {
	if len(k.voters()) > 1 {
		return
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	type answer struct {
		peer   member.ID
		stored bool
	}
	own := q.card()
	pending := q.cfg.membersByID()
	maps.DeleteFunc(pending, func(id member.ID, _ member.Member) bool { return id == q.cfg.Self || !here(pending, id) })
	answers := make(chan answer, len(pending))
	for id := range pending {
		asking.Go(func() { answers <- answer{id, q.askToStore(ctx, id, own)} })
	}
	ticker := time.NewTicker(q.cfg.tick())
	defer ticker.Stop()
	for len(pending) > 0 && ctx.Err() == nil {
		select {
		case a := <-answers:
			if a.stored {
				return
			}
			if ctx.Err() == nil {
				delete(pending, a.peer)
			}
		case <-ticker.C:
			members := q.cfg.membersByID()
			maps.DeleteFunc(pending, func(id member.ID, _ member.Member) bool { return !here(members, id) })
		case <-ctx.Done():
		}
	}
	if len(pending) > 0 {
		q.logger.Warn("no other node has confirmed a change in time; it may be on this node's disk only", "peers", names(slices.Sorted(maps.Keys(pending)), pending))
	}
}

// askToStore asks a peer until it has the changes that own counts, or turns out to be in another
// cluster. Releases up to 0.4.0 refuse the request, but their card says what they have applied.
func (q *Quorum) askToStore(ctx context.Context, id member.ID, own card) bool {
	for {
		res, err := q.ask(ctx, id, request{Kind: kindStore})
		switch {
		case err != nil || res.Card.waits():
		case res.Card.realm != own.realm:
			return false
		case res.Card.Changes >= own.Changes:
			return true
		}
		if !pause(ctx, q.cfg.Heartbeat/50) {
			return false
		}
	}
}

// storeCopy runs on a follower. It waits until this node has applied the changes that the leader's
// card counts, and has recorded that they are committed.
func (q *Quorum) storeCopy(ctx context.Context, leader card) {
	ctx, cancel := context.WithTimeout(ctx, q.cfg.copyLimit())
	defer cancel()
	k, err := q.current()
	if err != nil || k.store.who().realm != leader.realm {
		return
	}
	for shown := k.fsm.shown.Load(); shown.state.Changes < leader.Changes; shown = k.fsm.shown.Load() {
		select {
		case <-shown.replaced:
		case <-k.layer.ctx.Done():
			return
		case <-ctx.Done():
			return
		}
	}
	q.flushMemo(ctx)
}
