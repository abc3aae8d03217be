package node_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// startHotCluster starts three nodes, of which only the first has the model "hot".
func startHotCluster(t *testing.T, h *household.House, first, second, third household.Spec) []*household.Machine {
	t.Helper()
	model := gguftest.Llama()
	model.Layers++
	first.Flags += modelFlag(t, h, "hot", model.Writer())
	nodes := startMachines(h, first, second, third)
	for _, n := range nodes {
		n.Until("the digest of hot is known", func(node.Status) bool {
			_, list := n.Get("/api/tags")
			return strings.Contains(list, digestOf(model.Bytes()))
		})
	}
	return nodes
}

func loaded(s node.Status, model string) bool {
	return slices.ContainsFunc(s.Models, func(m node.ModelStatus) bool { return m.Name == model })
}

func hasReplicaFile(n testNode) bool {
	_, list := n.Get("/v1/models")
	return strings.Contains(list, `"source":"replica"`)
}

func TestHotModelReachesAllNodes(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, enginetest.Options{StepTime: 50 * time.Millisecond}, "")
		nodes := startHotCluster(t, h, spec, spec, spec)
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		const moreThanTwoNodesSlots = 10
		for i := range moreThanTwoNodesSlots {
			clients.Go(func() {
				for turn := 0; ctx.Err() == nil; turn++ {
					body := fmt.Sprintf(`{"model":"hot","prompt":"%d %d","max_tokens":300,"ignore_eos":true}`, i, turn)
					if resp, err := beginPost(ctx, nodes[0], "/v1/completions", body); err == nil {
						if data, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
							t.Errorf("%d %s", resp.StatusCode, data)
							stop()
						}
						resp.Body.Close()
					}
				}
			})
		}
		for _, n := range nodes {
			n.Until("it serves the hot model", func(s node.Status) bool {
				return slices.ContainsFunc(s.Models, func(m node.ModelStatus) bool { return m.Name == "hot" && m.Generated > 0 })
			})
		}
		stop()
		if !hasReplicaFile(nodes[1]) || !hasReplicaFile(nodes[2]) {
			t.Error("the copies are not listed as replicas")
		}
		if status, _, data := nodes[1].Post("/api/pull", `{"model":"hot","stream":false}`); status != http.StatusOK || hasReplicaFile(nodes[1]) {
			t.Errorf("the owner's pull left a replica: %d %s", status, data)
		}
	})
}

// A copy is kept for a day, so each step of the planner counts as hours. Demand decays by the
// node's own clock, so the replica that is retired here is that of a pin, which had none.
func TestUnusedCopiesAreDeleted(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var clock atomic.Int64
		spec := tinySpec(h, enginetest.Options{}, "--keep-alive 1s")
		spec.Configure = func(c *node.Config) {
			c.PlanClock = func() time.Time { return time.Unix(1, clock.Add(int64(4*time.Hour))) }
		}
		nodes := startHotCluster(t, h, spec, spec, spec)
		pin(t, nodes[0], `"replicas":3`, http.StatusOK, `"placed":["n1","n2","n3"]`)
		untilPinned(nodes[0], "n1", "n2", "n3")
		nodes[1].Post("/api/pull", `{"model":"hot","stream":false}`)
		nodes[0].Post("/admin/models/unpin", `{"model":"hot"}`)
		nodes[2].Until("its copy is gone", func(node.Status) bool { return !hasReplicaFile(nodes[2]) })
		nodes[0].Until("only the owner's copy remains", func(node.Status) bool { return nodes[0].Holders("hot") == 1 })
	})
}

func pin(t *testing.T, n testNode, fields string, status int, want string) {
	t.Helper()
	if got, _, data := n.Post("/admin/models/pin", `{"model":"hot",`+fields+`}`); got != status || !strings.Contains(data, want) {
		t.Errorf("%s: %d %s, want %d with %s", fields, got, data, status, want)
	}
}

func untilPinned(n testNode, on ...string) {
	n.Until(fmt.Sprint("hot is pinned on ", on), func(s node.Status) bool { return len(s.Pins) == 1 && slices.Equal(s.Pins[0].Loaded, on) })
}

func TestPinsHoldWithoutPlannerOrLeader(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const flags = "--keep-alive 1s --replica-disk 0 --planner "
		off := tinySpec(h, enginetest.Options{}, flags+"off")
		nodes := startHotCluster(t, h, off, off, tinySpec(h, enginetest.Options{}, flags+"advise"))
		pin(t, nodes[1], `"replicas":4`, http.StatusConflict, "only 3 of 4 replicas fit")
		pin(t, nodes[1], `"replicas":0`, http.StatusBadRequest, "replicas")
		pin(t, nodes[1], `"replicas":2,"nodes":["n1"]`, http.StatusBadRequest, "more than the 1 listed")
		pin(t, nodes[1], `"nodes":["n9"]`, http.StatusBadRequest, "allowed: n1, n2, n3")
		if status, _, data := nodes[1].Post("/admin/models/unpin", `{"model":"hot"}`); status != http.StatusNotFound {
			t.Errorf("a refused pin was stored: %d %s", status, data)
		}

		pin(t, nodes[1], `"nodes":["n2","n3"]`, http.StatusOK, `"placed":["n2","n3"]`)
		untilPinned(nodes[0], "n2", "n3")
		if _, data := nodes[0].Get("/admin/cluster/settings"); !strings.Contains(data, `"pins":0`) {
			t.Errorf("it counts as a pinned prefix: %s", data)
		}
		pin(t, nodes[2], `"replicas":1,"nodes":["n2"]`, http.StatusOK, `"placed":["n2"]`)
		nodes[2].Until("it expires where it is no longer pinned", func(s node.Status) bool { return !loaded(s, "hot") })
		pin(t, nodes[2], `"replicas":1`, http.StatusOK, `"placed":["n2"]`)
		untilPinned(nodes[2], "n2")

		nodes[0].Shutdown()
		nodes[1].Shutdown()
		untilPinned(nodes[2], "n3")
		if status, _, data := nodes[2].Post("/v1/completions", `{"model":"hot","prompt":"a","max_tokens":2}`); status != http.StatusOK {
			t.Errorf("without a leader: %d %s", status, data)
		}
	})
}

func TestReplicasFollowTheOwnersModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, enginetest.Options{}, "")
		nodes := startHotCluster(t, h, spec, spec, spec)
		create := func(fields string) {
			t.Helper()
			if status, _, data := nodes[0].Post("/api/create", `{"model":"mine","stream":false,`+fields+`}`); status != http.StatusOK {
				t.Fatal(status, data)
			}
		}
		create(`"from":"hot","system":"first"`)
		nodes[0].Post("/admin/models/pin", `{"model":"mine","nodes":["n2"]}`)
		untilPinned(nodes[0], "n2")
		create(`"from":"hot","system":"second"`)
		nodes[1].Until("it has the new settings", func(node.Status) bool {
			_, _, data := nodes[1].Post("/api/show", `{"model":"mine"}`)
			return strings.Contains(data, "second") && hasReplicaFile(nodes[1])
		})
		create(`"from":"tiny"`)
		nodes[1].Until("it has dropped the old file", func(node.Status) bool { return !hasReplicaFile(nodes[1]) })
		nodes[0].Post("/admin/cluster/withdraw", `{"model":"mine"}`)
		nodes[0].Until("the pin has ended", func(s node.Status) bool { return len(s.Pins) == 0 })
	})
}
