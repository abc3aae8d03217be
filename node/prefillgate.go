package node

import (
	"context"
	"net/http"
	"sync"
	"time"

	"tandem/node/api"
)

// A sequence holds its engine and slot while another node prefills for it. The prefill node
// therefore declines instead of making it wait for something that may depend on it.
var (
	errPrefillCycle   = api.Busy(http.StatusServiceUnavailable, time.Second, "this node has no free slot and is itself waiting for a remote prefill")
	errPrefillCrowded = api.Busy(http.StatusServiceUnavailable, time.Second, "the model would have to wait for an engine that is in use")
)

// prefillEnginePoll is how often a prefill checks what it is waiting for.
const prefillEnginePoll = 50 * time.Millisecond

// awaitPrefill records that this node waits for a remote prefill, until done is called. Call
// it before sending the order: the order that would close a cycle is then always declined.
func (p *peers) awaitPrefill() (done func()) {
	p.prefillWaits.Add(1)
	return func() { p.prefillWaits.Add(-1) }
}

// engineForPrefill is engineFor for a remote prefill. It waits for the model to load, but
// not for other requests to release an engine, nor for slots that wait for other nodes.
func (n *Node) engineForPrefill(ctx context.Context, u *use, c call) (*loadedModel, error) {
	loaded, err := n.uncontendedEngine(ctx, u, c)
	if err != nil {
		return nil, err
	}
	waits, s := int(n.peers.prefillWaits.Load()), loaded.engine.Stats()
	if waits > 0 && max(waits, s.Running+s.Queued) >= s.Slots {
		return nil, errPrefillCycle
	}
	return loaded, nil
}

func (n *Node) uncontendedEngine(ctx context.Context, u *use, c call) (*loadedModel, error) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	m, err := n.servedHere(c.Model, c.Digest)
	if err != nil {
		return nil, err
	}
	watcher.Go(func() {
		tick := time.NewTicker(prefillEnginePoll)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if n.pool.Contended(m.Name) {
					cancel(errPrefillCrowded)
				}
			}
		}
	})
	return n.engineFor(ctx, u, c)
}
