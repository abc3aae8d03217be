package node

import (
	"context"
	"time"
)

// HoldEngine keeps a model's engine in use, as a long request does, until release is called.
func (n *Node) HoldEngine(ctx context.Context, name string) (release func(), err error) {
	m, err := n.find(name)
	if err != nil {
		return nil, err
	}
	_, release, err = (&use{node: n, model: m}).hold(ctx, 0)
	return release, err
}

// EngineWaiters counts the callers that wait for an engine.
func (n *Node) EngineWaiters() int { return n.pool.Waiting() }

// SetFailoverTimeout must be called before the first request.
func (n *Node) SetFailoverTimeout(d time.Duration) { n.peers.failoverTimeout = d }

// AwaitPrefill marks the node as waiting for a remote prefill.
func (n *Node) AwaitPrefill() (done func()) { return n.peers.awaitPrefill() }

// AdmitPrefill returns why the node would decline a remote prefill, or nil.
func (n *Node) AdmitPrefill(ctx context.Context, name string) error {
	digest, err := n.store.Digest(ctx, name)
	if err != nil {
		return err
	}
	u := &use{node: n}
	defer u.release(nil)
	_, err = n.engineForPrefill(ctx, u, call{Model: name, Digest: digest})
	return err
}
