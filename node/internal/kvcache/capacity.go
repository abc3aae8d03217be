package kvcache

import "tandem/kvstore"

// Capacity is the most KV of one prompt, in bytes, that a node's prefix cache takes. Nodes
// report it so that nobody orders a prefill that they cannot deliver.
type Capacity struct {
	AnyTier int64 `json:"any_tier"`
	RAMOnly int64 `json:"ram_only"`
}

// unreportedCapacity is assumed of older nodes: they deliver what fits --kv-ram, and this
// is their default.
const unreportedCapacity = 1 << 30

func (k *Cache) Capacity() *Capacity {
	if k == nil {
		return &Capacity{}
	}
	return &Capacity{AnyTier: k.Store.Capacity(kvstore.AnyTier), RAMOnly: k.Store.Capacity(kvstore.RAMOnly)}
}

// PrefixBytes is the capacity as scheduler.Node.PrefixBytes. c is nil for an older node,
// which would write every block to disk.
func (c *Capacity) PrefixBytes(r kvstore.Retention) int64 {
	if c == nil {
		c = &Capacity{AnyTier: unreportedCapacity}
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
