package kvcache

import (
	"tandem/kvstore"
	"tandem/node/internal/reports"
)

// Capacity is for reports. k may be nil.
func (k *Cache) Capacity() *reports.KVCapacity {
	if k == nil {
		return &reports.KVCapacity{}
	}
	return &reports.KVCapacity{AnyTier: k.Store.Capacity(kvstore.AnyTier), RAMOnly: k.Store.Capacity(kvstore.RAMOnly)}
}

// Report says how the model's blocks are named.
func (m *Model) Report(l *reports.ModelLoad) {
	l.Fingerprint, l.LegacyFingerprint = m.Fingerprint, m.Legacy
	l.BlockTokens = m.BlockTokens
	l.KVBytes, l.StateBytes, l.WholeTokenBytes = m.Shape.Bytes(), m.StateBytes, m.WholeTokenBytes
}
