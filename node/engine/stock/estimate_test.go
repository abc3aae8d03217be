package stock

import (
	"testing"

	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// Layouts are planned from the file alone, so its sizes must be those that llama.cpp allocates.
func TestEstimatedSizesAreTheLoadedOnes(t *testing.T) {
	for _, name := range gguftest.Names() {
		info := loadTiny(t, gguftest.Named(name, 0), engine.LoadOptions{}).Info()
		file, err := gguf.Open(writeModel(t, gguftest.Named(name, 0)))
		must(t, err)
		token, state, window := 0, 0, 0
		for _, l := range calc.FromGGUF(file).Layers {
			token, state, window = token+2*(l.Keys+l.Values), state+4*l.State, max(window, l.Window)
		}
		if token != info.KV.Bytes() || state != info.StateBytes || window != info.SlidingWindow {
			t.Errorf("%s: estimated %d bytes per token, %d of state, a window of %d; loaded %d, %d and %d",
				name, token, state, window, info.KV.Bytes(), info.StateBytes, info.SlidingWindow)
		}
	}
}
