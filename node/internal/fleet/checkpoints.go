package fleet

import (
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
)

// restorableLocked returns what each node holds of a prompt. If the model has recurrent state,
// a holding ends at the node's last checkpoint: rows after it save no prefill.
func (rt *Router) restorableLocked(c block.Checkpoints, now time.Time) []scheduler.Holding {
	holdings := rt.mu.index.Match(c.Blocks, now)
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

// StateParts returns the parts of the checkpoint at pos if a node has reported all of them.
func (rt *Router) StateParts(node member.ID, c block.Checkpoints, pos int) []block.ID {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return c.HeldParts(pos, func(id block.ID) bool { return rt.mu.index.Holds(node, id) })
}

// reserveCheckpointsLocked takes the room for a prompt's checkpoints from what nodes can deliver.
// A node delivers a whole-sequence state completely or not at all.
func (rt *Router) reserveCheckpointsLocked(s scheduler.State, r scheduler.Request, whole bool) {
	for i := range s.Nodes {
		switch n := &s.Nodes[i]; {
		case n.PrefixBytes <= 0:
		case whole:
			if r.StateBytes > rt.mu.views[n.ID].load.KVCapacity.WholeStateLimit() {
				n.PrefixBytes = 1
			}
		default:
			n.PrefixBytes = max(1, kvcache.RowCapacity(n.PrefixBytes, r.StateBytes, r.BytesPerToken, r.BlockTokens))
		}
	}
}
