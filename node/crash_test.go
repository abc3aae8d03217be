package node_test

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/nodetest"
)

// mortalBackend is lost for good in the first step for which dies returns true.
type mortalBackend struct {
	engine.Backend
	kind    string
	dies    func(*engine.Batch) bool
	onCrash func(*engine.CrashError)
	lost    bool
}

func (b *mortalBackend) OnCrash(fn func(*engine.CrashError)) { b.onCrash = fn }

func (b *mortalBackend) Decode(batch *engine.Batch) error {
	crash := &engine.CrashError{Kind: b.kind, Detail: "GGML_ASSERT failed"}
	if !b.lost {
		if b.lost = b.dies(batch); !b.lost {
			return b.Backend.Decode(batch)
		}
		crash.InFlight = true
		b.onCrash(crash)
	}
	return crash
}

func mortalEngines(kind string, dies func(*engine.Batch) bool) func(*node.Config) {
	return func(c *node.Config) {
		withoutSelfBench(c)
		load := c.LoadBackend
		c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
			b, err := load(ctx, o)
			return &mortalBackend{Backend: b, kind: kind, dies: dies}, err
		}
	}
}

func TestCrashesDoNotChangeResponse(t *testing.T) {
	body := chat("hello", `,"max_tokens":40,"n":2,"seed":3`)
	for _, nodes := range []int{1, 2} {
		household.Run(t, func(t *testing.T, h *household.House) {
			want, _ := ask(t, startReference(h), body, http.StatusOK)
			var steps atomic.Int64
			spec := tinySpec(h, enginetest.Options{}, "")
			spec.Configure = mortalEngines(engine.CrashFault, func(*engine.Batch) bool { return steps.Add(1)%9 == 0 })
			all := h.StartCluster(nodes, spec)
			got, _ := ask(t, all[0], body, http.StatusOK)
			for i, c := range want.Choices {
				if got.Choices[i].Message.Content != c.Message.Content {
					t.Errorf("%d nodes: got %+v, want %+v", nodes, got.Choices[i], c)
				}
			}
			for _, n := range all { // each has taken over from the other
				for path, shown := range map[string]string{"/admin/status": "GGML_ASSERT failed", "/metrics": `tandem_engine_crashes_total{cause="crash"}`} {
					if _, text := n.Get(path); !strings.Contains(text, shown) {
						t.Errorf("%s of %s lacks %s", path, n.Name, shown)
					}
				}
				n.AtRest()
			}
		})
	}
}

func TestCrashingRequestEndsAlone(t *testing.T) {
	t.Parallel()
	poison, _ := enginetest.Vocab{}.Tokenize("#", false)
	options := says("a response that takes many steps")
	options.StepTime = babble().StepTime
	n := nodetest.Start(t, options, mortalEngines(engine.CrashFault, func(b *engine.Batch) bool { return slices.Contains(b.Tokens, poison[0]) }))
	var requests sync.WaitGroup
	for prompt, want := range map[string]string{"#": "without progress; the last: GGML_ASSERT", "a": "many steps", "b": "many steps"} {
		requests.Go(func() {
			if _, _, got := n.Post("/v1/chat/completions", chat(prompt, "")); !strings.Contains(got, want) {
				t.Errorf("prompt %s: %s", prompt, got)
			}
		})
	}
	requests.Wait()
	n.AtRest()
}

func TestCrashedEmbeddingIsRepeated(t *testing.T) {
	t.Parallel()
	var steps atomic.Int64
	n := nodetest.Start(t, enginetest.Options{}, mortalEngines(engine.CrashKilled, func(*engine.Batch) bool { return steps.Add(1) <= 6 }))
	if status, _, body := n.Post("/v1/embeddings", `{"model":"tiny","input":["a","b"]}`); status != http.StatusOK {
		t.Errorf("%d %s", status, body)
	}
}
