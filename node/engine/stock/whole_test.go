package stock

import (
	"math"
	"testing"

	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// The architectures that need whole states are in tools/e2e/sweep.py. Here others forget their layout.
func TestWholeStateContinuesInAnotherModel(t *testing.T) {
	for _, name := range []string{"llama", "gemma3", "qwen35"} {
		t.Run(name, func(t *testing.T) {
			load := func() *model {
				m := loadTiny(t, gguftest.Named(name, 0), engine.LoadOptions{Sequences: 2})
				m.format, m.info.KV, m.info.StateBytes = nil, block.Shape{}, 0
				must(t, m.enableWhole())
				m.clearSequence(0)
				m.clearSequence(1)
				return m
			}
			first, second := load(), load()
			feed(t, first, 1, 1, 0, 100)
			state, err := first.AppendSequence(nil, 1, math.MaxInt)
			must(t, err)
			if estimate := first.info.Whole.At(100); len(state) > estimate {
				t.Errorf("%d bytes, estimated were %d", len(state), estimate)
			}
			if short, err := first.AppendSequence(nil, 1, len(state)-1); short != nil || err != nil {
				t.Errorf("%d bytes beyond the limit, %v", len(short), err)
			}
			must(t, second.ImportSequence(0, 100, state))
			sameLogits(t, "after the restore", feed(t, second, 0, 2, 100, 110), feed(t, first, 1, 2, 100, 110))

			if err := second.ImportSequence(0, 100, state[:len(state)/2]); err == nil || second.sequences[0].rows != 0 {
				t.Errorf("half a state: %v, and %d rows stay", err, second.sequences[0].rows)
			}
		})
	}
}
