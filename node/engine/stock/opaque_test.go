package stock

import (
	"testing"

	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// The architectures that need opaque states are in tools/e2e/sweep.py. Here a hybrid forgets its layout.
func TestOpaqueStateRewindsItsSequence(t *testing.T) {
	m := loadTiny(t, gguftest.Named("qwen35", 4), engine.LoadOptions{Sequences: 2, Rollback: 3})
	m.format, m.info.KV, m.info.StateBytes = nil, block.Shape{}, 0
	if m.enableOpaque(); !m.info.OpaqueState {
		t.Fatal(m.info.Warnings)
	}
	feed(t, m, 1, 1, 0, 100)
	size, err := m.StateSize(1)
	must(t, err)
	state := make([]byte, size)
	must(t, m.ExportState(1, state))
	want := feed(t, m, 1, 2, 100, 110)
	feed(t, m, 1, 3, 110, 150)
	must(t, m.ImportState(1, 100, state))
	sameLogits(t, "after the rewind", feed(t, m, 1, 2, 100, 110), want)

	if err := m.ImportState(1, 100, state[:size/2]); err == nil || m.sequences[1].rows != 0 {
		t.Errorf("half a state: %v, and %d rows stay", err, m.sequences[1].rows)
	}
}
