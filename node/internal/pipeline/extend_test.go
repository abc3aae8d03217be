package pipeline_test

import (
	"net/http"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

func TestADesktopCountsWhenALongContextMayNeedAPeer(t *testing.T) {
	m := gguftest.Llama()
	m.Layers, m.KVHeads, m.HeadDim, m.Embedding, m.Context = 16, 4, 128, 256, 32768 // 1 GiB of KV
	model := m.Bytes()
	for desktop, split := range map[int64]bool{0: false, 900 << 20: true} {
		household.Run(t, func(t *testing.T, h house) {
			head := machines(h, model, 2, "--memory-limit 8GiB", func(s *spec) {
				cards := gpu(1500<<20, true)
				if s.Name == "n0" {
					cards[0].FreeBytes -= desktop
				} else {
					cards = gpu(900<<20, true)
				}
				s.Configure = func(c *node.Config) { c.Devices = func() []engine.Device { return cards } }
				withFile(t, "pipelines.json", `{"version":1,"speed":{"decode":6e11,"prefill":2e13}}`)(s)
			})[0]
			complete(t, head, request("a", 1, ""))
			status, header, body := head.Post("/api/generate", `{"model":"big","prompt":"a","stream":false,"options":{"num_ctx":32768,"num_predict":1}}`)
			if stages := header.Get("X-Tandem-Stages"); status != http.StatusOK || stages != "" != split {
				t.Errorf("beside a desktop of %d bytes: status %d, stages %q: %s", desktop, status, stages, body)
			}
		})
	}
}
