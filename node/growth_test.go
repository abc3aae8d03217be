package node_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// These nodes start with a context of 12,288 tokens and can grow to 65,536.

func TestResponseOutgrowsContext(t *testing.T) {
	for name, entry := range map[string]int{"local": 0, "forwarded": 1} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				nodes := startGrowing(t, h, entry)
				a, _ := ask(t, nodes[entry], chat(strings.Repeat("a", 8100), `,"max_tokens":4300`), 200)
				if n := len(a.Choices[0].Message.Content); n != 4300 || a.Usage.Details.Cached != 0 {
					t.Errorf("%d of 4300 tokens, usage %+v", n, a.Usage)
				}
				nodes[0].AtRest()
			})
		})
	}
}

func TestPrefillNodeGrowsContext(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := startMachines(h, longModelSpec(t, h, "--disagg always --role decode"), longModelSpec(t, h, "--disagg always --role prefill"))
		_, head := ask(t, nodes[0], essay(12400, ""), 200)
		if counted(t, nodes[0], `tandem_kv_moves_total{outcome="complete"}`) != 1 {
			t.Errorf("no remote prefill: %s", head.Get("X-Tandem-Reason"))
		}
	})
}

func TestColdLongRequestLoadsOnce(t *testing.T) {
	t.Parallel()
	var loads *atomic.Int32
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		automaticLayout(t, c, 1000)
		loads = countLoads(c)
	})
	n.Post("/api/generate", fmt.Sprintf(`{"model":%q,"keep_alive":0}`, nodetest.Model))
	if ask(t, n, essay(12400, ""), 200); loads.Load() != 2 {
		t.Errorf("%d loads, want one at the start and one for the request", loads.Load())
	}
}
