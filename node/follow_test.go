package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func untilHas(n *household.Machine, want bool) {
	n.Until(fmt.Sprintf("%s has the model: %v", n.Name, want), func(node.Status) bool {
		return has(n) == want
	})
}

// TestModelForAll: what was given to all nodes comes to one that joins later, by a copy. It
// stays deleted where somebody deletes it; and once it is taken back, all delete it, also
// who was away.
func TestModelForAll(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := newHub(gguftest.Qwen3().Bytes())
		nodes := h.StartCluster(2, hub.spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		model := fmt.Sprintf(`{"model":%q}`, hubModel)
		if status, _, data := nodes[0].Post("/admin/cluster/spread", model); status != 200 || strings.Contains(data, "warning") {
			t.Fatalf("%d %s", status, data)
		}
		untilHas(nodes[1], true)
		late := h.Start(hub.spec(h))
		untilHas(late, true)
		if got := hub.downloads.Load(); got != 1 {
			t.Errorf("%d downloads", got)
		}
		if _, data := nodes[1].Get("/admin/cluster/settings"); !strings.Contains(data, fmt.Sprintf(`"models":[{"name":%q,"all":true}]`, hubModel)) {
			t.Errorf("what is agreed: %s", data)
		}

		if status, data := nodes[1].Delete("/api/delete", model); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		agree := func(value string, nodes ...*household.Machine) {
			t.Helper()
			if status, _, data := nodes[0].Post("/admin/cluster/settings", `{"name":"slo_ttft_ms","value":"`+value+`"}`); status != 200 {
				t.Fatalf("%d %s", status, data)
			}
			for _, n := range nodes {
				n.Until("the setting came", func(node.Status) bool {
					_, data := n.Get("/admin/cluster/settings")
					return strings.Contains(data, `"value":"`+value+`"`)
				})
			}
		}
		agree("701", nodes[1], late)
		if due := nodes[1].Due(); due != "" {
			t.Errorf("%s was deleted by its owner and would come back", due)
		}

		if status, _, data := nodes[0].Post("/admin/cluster/withdraw", `{"model":"hf.co/org/repo"}`); status != 404 || !strings.Contains(data, hubModel) {
			t.Errorf("a part of its name: %d %s", status, data)
		}
		late.Shutdown()
		nodes[0].Until("the last one has left", func(s node.Status) bool {
			return s.Cluster.Quorum && slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.State == "left" })
		})
		if status, _, data := nodes[1].Post("/admin/cluster/withdraw", model); status != 200 || strings.Contains(data, "error") {
			t.Fatalf("%d %s", status, data)
		}
		untilHas(nodes[0], false)
		startAgain(late)
		untilHas(late, false)
		if status, _, data := nodes[0].Post("/admin/cluster/withdraw", model); status != 404 {
			t.Errorf("nobody has it any more: %d %s", status, data)
		}
	})
}

// TestTakenBackWhileItIsCopied: nobody waits for a copy that is not wanted any more.
func TestTakenBackWhileItIsCopied(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		large := gguftest.Qwen3()
		large.FF *= 16
		file := large.Bytes()
		nodes := h.StartCluster(2, newHub(file).spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		const copySeconds = 10
		nodes[1].SetLink(memnet.Link{BitsPerSecond: float64(8 * len(file) / copySeconds)})
		model := fmt.Sprintf(`{"model":%q}`, hubModel)
		spread := make(chan string, 1)
		go func() {
			_, _, data := nodes[0].Post("/admin/cluster/spread", model)
			spread <- data
		}()
		// One copy is the caller's, and the other carries out the assignment.
		nodes[1].Until("it copies the model", func(s node.Status) bool { return len(s.Getting) > 0 && nodes[1].Copies() == 2 })
		if status, _, data := nodes[0].Post("/admin/cluster/withdraw", model); status != 200 {
			t.Errorf("%d %s", status, data)
		}
		select {
		case data := <-spread:
			if !strings.Contains(data, "unassigned") {
				t.Errorf("who gave it to all was told %s", data)
			}
		case <-time.After(nodetest.Patience):
			t.Error("it is still copied")
		}
		nodes[1].SetLink(household.Gigabit)
		nodes[1].Until("nothing is copied", func(s node.Status) bool {
			return len(s.Getting) == 0 && nodes[1].Copies() == 0 && nodes[1].Due() == ""
		})
		if has(nodes[1]) {
			t.Error("it has the model")
		}
	})
}

// TestModelWithoutRoom: a node whose disk is too small says so, and gets the model once
// there is room.
func TestModelWithoutRoom(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, newHub(gguftest.Qwen3().Bytes()).spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		nodes[1].SetDiskFull(true)
		if status, _, data := nodes[0].Post("/admin/cluster/spread", fmt.Sprintf(`{"model":%q}`, hubModel)); status != 200 || !strings.Contains(data, "not enough disk space") {
			t.Errorf("%d %s", status, data)
		}
		saysProblem(nodes[1], "n2 does not have model "+hubModel, "not enough disk space")
		nodes[1].SetDiskFull(false)
		untilHas(nodes[1], true)
		nodes[1].Until("it has no problem any more", func(s node.Status) bool { return len(s.Cluster.Problems) == 0 })
	})
}

// TestPinOfAllNodes: a prefix that one node pins is kept wherever it is, or comes later,
// until any node ends that. Without a majority it holds where it was asked for.
func TestPinOfAllNodes(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, says("x"), ""))
		for _, n := range nodes {
			keeps(n)
		}
		prefixOf := func(n *household.Machine) (p node.KVPrefix) {
			for _, listed := range kvGet[node.KVPrefixes](t, n, "/admin/kv/prefixes").Prefixes {
				if listed.Model != "" { // the self-benchmark's prefix has none
					return listed
				}
			}
			return p
		}
		first, second := nodes[0], nodes[1]
		drain(t, second, first)
		a, _ := ask(t, first, essay(300, ""), 200)
		blocks := (a.Usage.PromptTokens + a.Usage.CompletionTokens) / 64
		stored(first, blocks)
		id := fmt.Sprintf(`{"id":%q}`, prefixOf(first).ID)
		second.Until("it knows what the first holds", func(s node.Status) bool {
			return s.Cluster.Members[0].Blocks+s.Cluster.Members[1].Blocks >= blocks
		})
		if out := kvPost[map[string]any](t, second, "/admin/kv/pin", id, 200); out["only_here"] != nil {
			t.Errorf("pinned by the node that lacks it: %v", out)
		}
		first.Until("the pin came", func(node.Status) bool { return prefixOf(first).Pinned })
		second.Post("/admin/cluster/drain", `{"on":false}`)
		first.Until("the second one serves again", func(s node.Status) bool {
			return !slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.State == "draining" })
		})
		drain(t, first, second)
		ask(t, second, essay(300, ""), 200)
		second.Until("what comes is pinned", func(node.Status) bool { return prefixOf(second).Pinned })
		kvPost[map[string]any](t, second, "/admin/kv/unpin", id, 200)
		first.Until("the pin ended", func(node.Status) bool { return !prefixOf(first).Pinned })

		if err := first.StopAgreeing(t.Context()); err != nil {
			t.Fatal(err)
		}
		second.Until("there is no majority", func(s node.Status) bool { return !s.Cluster.Quorum })
		out := kvPost[map[string]any](t, second, "/admin/kv/pin", id, 200)
		if why, _ := out["only_here"].(string); !strings.Contains(why, "n2 only") || !prefixOf(second).Pinned {
			t.Errorf("without a majority: %v", out)
		}
	})
}
