package node_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// swift is an engine for long responses.
func swift() enginetest.Options { return enginetest.Options{StepTime: 100 * time.Microsecond} }

// crowdedPair is two nodes with two models, one engine and one slot each, used in turn.
func crowdedPair(t *testing.T, h *household.House, first enginetest.Options) []*household.Machine {
	t.Helper()
	// The planner would keep each model on one node.
	flags := "--planner off --max-models 1 --parallel 1 --ctx 8192" + modelFlag(t, h, "other", gguftest.Qwen3().Writer())
	nodes := startMachines(h, tinySpec(h, first, flags), tinySpec(h, swift(), flags))
	if status, _, data := nodes[0].Post("/admin/cluster/settings", `{"name":"preset","value":"round-robin"}`); status != 200 {
		t.Fatalf("%d %s", status, data)
	}
	return nodes
}

func holdEngine(t *testing.T, n testNode, model string) (release func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), nodetest.Patience)
	defer cancel()
	release, err := n.HoldEngine(ctx, model)
	if err != nil {
		t.Fatalf("%s did not get an engine for %s: %v", n.ID(), model, err)
	}
	return release
}

// While a request queues for one node's engine, the other node can still swap models. The
// responses are longer than an engine buffers, so they only end if somebody reads them.
func TestQueuedRequestReleasesOtherEngines(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := crowdedPair(t, h, swift())
		// Three prompts per request make round robin start at each node once.
		for _, busy := range []int{0, 0, 1, 1} {
			func() {
				var request sync.WaitGroup
				defer request.Wait()
				defer holdEngine(t, nodes[busy], "other")()
				request.Go(func() {
					status, _, data := nodes[0].Post("/v1/completions", `{"model":"tiny","prompt":["a","b","c"],"max_tokens":4200}`)
					if a := decode(t, data); status != 200 || a.Usage.CompletionTokens != 3*4200 {
						t.Errorf("%d, %d tokens: %s", status, a.Usage.CompletionTokens, a.Error.Message)
					}
				})
				nodes[busy].Until("the request queues", func(node.Status) bool { return nodes[busy].EngineWaiters() > 0 })
				holdEngine(t, nodes[1-busy], "other")()
			}()
		}
	})
}

func TestFailoverReleasesTheEngine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := crowdedPair(t, h, enginetest.Options{FailSample: func([]int32, int) error { return fmt.Errorf("broken") }})
		var requests sync.WaitGroup
		defer requests.Wait()
		defer holdEngine(t, nodes[1], "other")()
		for i := range 2 { // one of them starts on the first node
			requests.Go(func() { ask(t, nodes[0], chat("hi", `,"max_tokens":4`), 200) })
			nodes[1].Until("the request queues", func(node.Status) bool { return nodes[1].EngineWaiters() > i })
		}
		holdEngine(t, nodes[0], "other")()
	})
}

func TestMixedRequestsWithOneEngine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := crowdedPair(t, h, swift())
		const batch = `{"model":%q,"prompt":["a","b","c"],"n":2,"seed":1,"max_tokens":20}`
		texts := func(n *household.Machine, model string) string {
			status, _, data := n.Post("/v1/completions", fmt.Sprintf(batch, model))
			_, choices, _ := strings.Cut(data, `"choices"`)
			choices, _, _ = strings.Cut(choices, `"usage"`)
			if status != 200 || strings.Count(choices, `"index"`) != 6 {
				t.Errorf("%d %s", status, data)
			}
			return choices
		}
		want := map[string]string{"tiny": texts(nodes[0], "tiny"), "other": texts(nodes[0], "other")}
		var clients sync.WaitGroup
		for _, n := range nodes {
			for model := range want {
				clients.Go(func() {
					for range 5 {
						if got := texts(n, model); got != want[model] {
							t.Errorf("got %s, want %s", got, want[model])
						}
						if status, _, data := n.Post("/v1/embeddings", fmt.Sprintf(`{"model":%q,"input":["a","b"]}`, model)); status != 200 {
							t.Errorf("%d %s", status, data)
						}
					}
				})
			}
		}
		clients.Wait()
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// Each node forwards reranking to the other, whose only engine the chats keep replacing.
func TestForwardedRerankWithOneEngine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := func(i int) household.Spec {
			m := gguftest.Qwen3()
			m.Seed = uint64(i)
			return tinySpec(h, enginetest.Options{Ranks: true}, "--max-models 1 --parallel 1"+modelFlag(t, h, fmt.Sprint("ranker", i), m.Reranker()))
		}
		nodes := startMachines(h, spec(0), spec(1))
		rerank := func(i int) (int, string) {
			status, _, data := nodes[i].Post("/v1/rerank", fmt.Sprintf(`{"model":"ranker%d","query":"q","documents":["a","b"]}`, 1-i))
			return status, data
		}
		for i, n := range nodes {
			n.Until("the peer's reranker is known", func(node.Status) bool { status, _ := rerank(i); return status == 200 })
		}
		var clients sync.WaitGroup
		for i := range 6 {
			clients.Go(func() {
				for range 5 {
					if status, data := rerank(i % 2); status != 200 {
						t.Errorf("%d %s", status, data)
					}
					ask(t, nodes[i%2], chat("hi", `,"n":2,"max_tokens":8`), 200)
				}
			})
		}
		clients.Wait()
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

func TestRemotePrefillDeclinesInsteadOfWaiting(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		c.MaxModels, c.Parallel = 1, 1
		addModel(t, c, "other", gguftest.Qwen3().Writer())
	})
	ctx, cancel := context.WithTimeout(t.Context(), nodetest.Patience)
	defer cancel()
	for want, obstruct := range map[string]func() func(){
		"engine that is in use": func() func() { return holdEngine(t, n, "other") },
		"no free slot":          n.AwaitPrefill,
	} {
		remove := obstruct()
		if err := n.AdmitPrefill(ctx, "tiny"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		remove()
		if err := n.AdmitPrefill(ctx, "tiny"); err != nil {
			t.Errorf("after %q: %v", want, err)
		}
	}
}
