package reports

import (
	"tandem/kvstore"
	"tandem/kvstore/block"
)

// KVCapacity is the most KV of one prompt, in bytes, that a node's prefix cache takes. Nodes
// report it so that nobody orders a prefill that they cannot deliver.
type KVCapacity struct {
	AnyTier int64 `json:"any_tier"`
	RAMOnly int64 `json:"ram_only"`
}

// unreportedCapacity is assumed of older nodes: they deliver what fits --kv-ram, and this
// is their default.
const unreportedCapacity = 1 << 30

// PrefixBytes is the capacity as scheduler.Node.PrefixBytes. c is nil for an older node,
// which would write every block to disk.
func (c *KVCapacity) PrefixBytes(r kvstore.Retention) int64 {
	if c == nil {
		c = &KVCapacity{AnyTier: unreportedCapacity}
	}
	bytes := c.AnyTier
	if r == kvstore.RAMOnly {
		bytes = c.RAMOnly
	}
	if bytes <= 0 {
		return -1
	}
	return bytes
}

// WholeStateLimit depends on the RAM tier, because a state is in memory while it is saved or restored.
// c is nil for an older node.
func (c *KVCapacity) WholeStateLimit() int {
	if c == nil {
		return 0
	}
	return int(min(c.RAMOnly/2, block.WholeStateBytesMax))
}
