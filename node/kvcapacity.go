package node

import "tandem/kvstore"

// kvCapacity is the most KV of one prompt, in bytes, that a node's prefix cache takes. Nodes
// report it so that nobody orders a prefill that they cannot deliver.
type kvCapacity struct {
	AnyTier int64 `json:"any_tier"`
	RAMOnly int64 `json:"ram_only"`
}

// unreportedCapacity is assumed of older nodes: they deliver what fits --kv-ram, and this
// is their default.
const unreportedCapacity = 1 << 30

func (k *keeper) capacity() *kvCapacity {
	if k == nil {
		return &kvCapacity{}
	}
	return &kvCapacity{AnyTier: k.store.Capacity(kvstore.AnyTier), RAMOnly: k.store.Capacity(kvstore.RAMOnly)}
}

// prefixBytes is the capacity as scheduler.Node.PrefixBytes. c is nil for an older node,
// which would write every block to disk.
func (c *kvCapacity) prefixBytes(r kvstore.Retention) int64 {
	if c == nil {
		c = &kvCapacity{AnyTier: unreportedCapacity}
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
