package node_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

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

// The model has 128 KiB of KV per token, so its trained context exceeds the GPU.
func TestConversationKeepsItsLayoutOnA24GiBGPU(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		model := longModel()
		model.Context, model.Layers = 262144, 32
		nodes := startMachines(h, household.Spec{Flags: modelFlag(t, h, nodetest.Model, model.Writer()), GPU: 24 << 30, Memory: 64 << 30},
			household.Spec{Flags: "--model tandem-tiny"})
		gpu, entry := nodes[0], nodes[1]
		var card struct {
			Limit  int `json:"context_length"`
			Fast   int `json:"fast_context_length"`
			FastQ8 int `json:"fast_context_length_q8_0"`
		}
		_, body := entry.Get("/v1/models/" + nodetest.Model)
		if err := json.Unmarshal([]byte(body), &card); err != nil || card.Fast < 160<<10 || card.Fast >= card.FastQ8 || card.Limit != 262144 {
			t.Fatalf("%s: %v", body, err)
		}
		turn := func(tokens int, wantWarning, wantOnGPU bool) {
			t.Helper()
			status, head, body := entry.Post("/api/generate", fmt.Sprintf(`{"model":%q,"prompt":"a","stream":false,"options":{"num_ctx":%d,"num_predict":2}}`, nodetest.Model, tokens))
			warned, s := strings.Contains(head.Get("X-Tandem-Warning"), "full speed"), layoutStatus(gpu)
			onGPU := strings.Contains(s.Models[0].Layout, "all 33 layers")
			explained := slices.ContainsFunc(s.Warnings, func(w node.Warning) bool { return w.Code == "context" })
			if status != 200 || warned != wantWarning || onGPU != wantOnGPU || explained == onGPU {
				t.Fatalf("%d tokens: %d %s; warning %q; %s; %v", tokens, status, body, head.Get("X-Tandem-Warning"), s.Models[0].Layout, s.Warnings)
			}
		}
		for tokens := 4096; tokens <= card.Fast; tokens += 4096 {
			turn(tokens, false, true)
		}
		if reloads := len(gpu.Loads()) - 1; reloads > 2 {
			t.Errorf("%d reloads on the way to %d tokens", reloads, card.Fast)
		}
		turn(card.Fast+20000, true, false)
		time.Sleep(3 * time.Minute)
		turn(2048, false, false) // a title after a pause
		for loads, turns := len(gpu.Loads()), 0; len(gpu.Loads()) == loads; turns++ {
			if turns == 100 {
				t.Fatal("a long chat does not bring the fast layout back")
			}
			entry.Post("/api/generate", fmt.Sprintf(`{"model":%q,"prompt":"a","stream":false,"options":{"num_ctx":4096,"num_predict":2000}}`, nodetest.Model))
		}
		turn(2048, false, true)
	})
}
