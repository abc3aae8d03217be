package pipeline_test

import (
	"io"
	"strings"
	"testing"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// The prompt wraps the rings twice.
func TestStagesWithCompactWindows(t *testing.T) {
	slow(t)
	m := gguftest.Gemma3()
	m.Layers = 12
	m.KVHeads = 4
	m.HeadDim = 64
	m.Context = 32768
	m.Type = gguf.Q8_0
	for _, engine := range []string{"embedded", "stock"} {
		t.Run(engine, func(t *testing.T) {
			exact := engine == "embedded" // the other rounds by batch size
			if !exact {
				engine = need.Engine(t)
			}
			compact := &logCounter{text: "locked_bytes=0 compact_window=true"}
			retries := &logCounter{text: "engine_retried"}
			small := func(c *node.Config) {
				c.Engine = engine
				c.Context = m.Context
				c.Parallel = 1
				c.Batch = 128
				c.MemoryLimit = 200 << 20
				c.LogOutput = io.MultiWriter(c.LogOutput, compact, retries)
			}
			head := cluster(t, m.Bytes(), 2, 2, small)[0]
			prompt := strings.Repeat("0123456789", 70)
			body := request(prompt, 8, "")
			cold := complete(t, head, body)
			branch := request(prompt[:330]+"x", 8, "") // its window has left the slot
			cut := complete(t, head, branch)
			unload(head)
			warm := complete(t, head, body)
			if cold.Usage.Prompt < 700 || cut.Usage.Details.Cached != 320 || warm.Usage.Details.Cached != (warm.Usage.Prompt-1)/64*64 {
				t.Errorf("usage %+v of the branch, and %+v after a reload", cut.Usage, warm.Usage)
			}
			if compact.Load() != 4 || retries.Load() > 0 {
				t.Errorf("%d of 4 stages were compact, and %d steps were retried", compact.Load(), retries.Load())
			}
			if exact {
				alone := cluster(t, m.Bytes(), 1, 0, small)[0]
				sameChoices(t, cut, complete(t, alone, branch))
				sameChoices(t, cold, complete(t, alone, body))
				sameChoices(t, warm, cold)
			}
		})
	}
}
