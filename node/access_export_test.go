package node

import "context"

// RevokeVerbatim stores a text as a revocation, as releases up to 0.3.0 did.
func (n *Node) RevokeVerbatim(ctx context.Context, text string) error {
	return n.keyring.Revoke(ctx, text, true)
}
