package head

import (
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func TestRestoreOutpacesAnotherPrefill(t *testing.T) {
	b := &Backend{ring: newRing(), info: enginetest.New(enginetest.Options{}).Info(), slots: make([]slot, 1)}
	defer b.fail(engine.ErrClosed)
	b.options.Settings.Block = 64
	for b.info.KV.Bytes() < 320<<10 { // a 70B model
		b.info.KV.Layers = append(b.info.KV.Layers, b.info.KV.Layers...)
	}
	pieceAfter := func(tokens int) int {
		var s engine.Step
		for pos := range tokens {
			s.Batch.Add(0, pos, 0, false)
		}
		b.Start(&s, func(error) {})
		rows, _ := (&blocks{backend: b}).Next(0, 1<<16)
		return rows[0].Tokens
	}
	if prefill, decode := pieceAfter(512), pieceAfter(1); prefill != 4096 || decode*b.info.KV.Bytes() > restoreBytes {
		t.Errorf("a frame restores %d tokens beside a prefill and %d beside a decode", prefill, decode)
	}
}
