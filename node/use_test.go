package node_test

import (
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

// TestForwardedHoldsNoEngine: while another node answers, the one that was asked can load
// another model in place of its own.
func TestForwardedHoldsNoEngine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, babble(), ""))
		drain(t, nodes[0], nodes[1])
		unloaded := false
		read(t, openChat(t, t.Context(), nodes[0], "go on", `,"max_tokens":900`), func(string) {
			if unloaded {
				return
			}
			unloaded = true
			if status, _, data := nodes[0].Post("/api/generate", `{"model":"tiny","keep_alive":0}`); status != 200 {
				t.Errorf("unload: %d %s", status, data)
			}
			nodes[1].Until("it answers", func(s node.Status) bool {
				if s.Requests.Running == 0 {
					t.Error("the engine was held until the answer of the other node had ended")
				}
				return true
			})
		})
		nodes[0].Until("nothing is loaded", func(s node.Status) bool { return len(s.Models) == 0 })
	})
}

// TestUnloadedEverywhere: a node that lacks a model has it unloaded by all that have it.
func TestUnloadedEverywhere(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		own := household.Spec{Engine: says("x"), Flags: modelFlag(t, h, "own", gguftest.Qwen3().Writer())}
		other := tinySpec(h, own.Engine, "")
		nodes := startMachines(h, own, other, other)
		nodes[0].Until("the other model has its digest", func(node.Status) bool {
			_, list := nodes[0].Get("/api/tags")
			return strings.Contains(list, `"tiny`) && !strings.Contains(list, strings.Repeat("0", 64))
		})
		if status, _, data := nodes[0].Post("/api/generate", `{"model":"tiny","keep_alive":0}`); status != 200 {
			t.Fatalf("unload: %d %s", status, data)
		}
		for i, n := range nodes {
			n.Until("only the other model is loaded", func(s node.Status) bool { return len(s.Models) == map[bool]int{true: 1}[i == 0] })
		}
	})
}
