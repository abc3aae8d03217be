package node

import (
	"context"
	"sync"
	"time"
)

// HoldEngine keeps a model's engine in use, as a long request does, until release is called.
func (n *Node) HoldEngine(ctx context.Context, name string) (release func(), err error) {
	m, err := n.library.Names.Resolve(name)
	if err != nil {
		return nil, err
	}
	lease, err := n.runner.Acquire(ctx, m.Model, 0)
	return sync.OnceFunc(func() { lease.Release(nil) }), err
}

// EngineWaiters counts the callers that wait for an engine.
func (n *Node) EngineWaiters() int { return n.runner.Pool.Waiting() }

// SetFailoverTimeout must be called before the first request.
func (n *Node) SetFailoverTimeout(d time.Duration) { n.dispatcher.FailoverTimeout = d }

// AwaitPrefill marks the node as waiting for a remote prefill.
func (n *Node) AwaitPrefill() (done func()) { return n.transfers.AwaitPrefill() }

// AdmitPrefill returns why the node would decline a remote prefill, or nil.
func (n *Node) AdmitPrefill(ctx context.Context, name string) error {
	digest, err := n.store.Digest(ctx, name)
	if err != nil {
		return err
	}
	return n.dispatcher.CheckPrefill(ctx, name, digest)
}

// PendingTurns counts the conversations whose background prefill has not ended.
func (n *Node) PendingTurns() int { return n.dispatcher.Background.PendingTurns() }
