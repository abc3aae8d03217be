package fleet

import (
	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
)

// restorableLocked cuts each holding at the node's last checkpoint, if the model has
// recurrent state: rows after it save no prefill.
func (rt *Router) restorableLocked(holdings []scheduler.Holding, c block.Checkpoints) []scheduler.Holding {
	if c.StateBytes <= 0 {
		return holdings
	}
	for i := range holdings {
		h := &holdings[i]
		h.Limit(rt.checkpointLocked(h.Node, c, h.Run-h.Predicted) / c.BlockTokens)
	}
	return holdings
}

func (rt *Router) checkpointLocked(node member.ID, c block.Checkpoints, run int) int {
	return c.Latest(run, len(c.Tokens)-1, func(id block.ID) bool { return rt.mu.index.Holds(node, id) })
}

// Checkpoint is the position of the last checkpoint that a node has reported for a prompt
// with at most run full blocks before it, or 0.
func (rt *Router) Checkpoint(node member.ID, c block.Checkpoints, run int) int {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.checkpointLocked(node, c, run)
}

// reserveCheckpoints takes the room for a prompt's checkpoints from what nodes can deliver.
func reserveCheckpoints(s scheduler.State, r scheduler.Request) {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.PrefixBytes > 0 {
			n.PrefixBytes = max(1, kvcache.RowCapacity(n.PrefixBytes, r.StateBytes, r.BytesPerToken, r.BlockTokens))
		}
	}
}
