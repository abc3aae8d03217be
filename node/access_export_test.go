package node

import (
	"context"

	"tandem/cluster/quorum"
)

// ChangeAsOlderRelease commits a change as releases up to 0.4.0 do for a command on keys. Those up to
// 0.3.0 revoke any text.
func (n *Node) ChangeAsOlderRelease(ctx context.Context, change quorum.Change) error {
	return n.mesh.Quorum.Change(ctx, change)
}

// RaftState is what releases up to 0.4.0 would take their keys and revocations from.
func (n *Node) RaftState() quorum.State { return n.mesh.Quorum.State() }
