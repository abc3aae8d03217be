package node_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/loadopts"
)

const pauseTokens = `,"max_tokens":400`

func untilMemberIs(n, of testNode, state string) {
	n.Until("a member is "+state, func(s node.Status) bool {
		return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == of.ID() && m.State == state })
	})
}

func untilBenchmarked(nodes ...*household.Machine) {
	for _, n := range nodes {
		n.Until("the model is measured", func(s node.Status) bool { return len(s.Models) == 1 && s.Models[0].Rates.Measured != nil })
	}
}

func untilUnloaded(n testNode) {
	n.Until("no model is loaded", func(s node.Status) bool { return len(s.Models) == 0 })
}

// streamAndPause begins a stream on server, which is paused after 90 tokens. meanwhile runs then.
func streamAndPause(t *testing.T, h *household.House, entry, server, other *household.Machine, meanwhile func()) (promptTokens int) {
	t.Helper()
	want := referenceStream(t, h, prompted(1), pauseTokens)
	if other != nil {
		drain(t, other, server)
	}
	resp := openChat(t, t.Context(), entry, prompted(1), pauseTokens)
	if other != nil {
		kvPost[any](t, other, "/admin/cluster/drain", `{"on":false}`, 200)
		untilMemberIs(server, other, "ready")
		untilMemberIs(other, other, "ready")
	}
	server.Until("it has generated", func(s node.Status) bool { return s.Models[0].Generated >= 90 })
	if s := kvPost[node.PauseState](t, server, "/admin/cluster/pause", `{}`, 200); !s.Paused {
		t.Fatalf("state %+v", s)
	}
	meanwhile()
	if got := read(t, resp, nil); got.text != want.text || got.completion != want.completion {
		t.Errorf("%d tokens %q, want %d tokens %q", got.completion, got.text, want.completion, want.text)
	}
	untilUnloaded(server)
	server.AtRest()
	return want.prompt
}

func TestAPausedNodeMovesItsStreamWithItsKV(t *testing.T) {
	for name, c := range map[string]struct {
		model      enginetest.Options
		entry      int
		recomputed int64 // a block, or the token after a checkpoint
	}{
		"its own client":                {enginetest.Options{TokenTime: time.Millisecond}, 0, 64},
		"forwarded with a hybrid model": {hybridModel, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				c.model.StepTime = 20 * time.Millisecond
				first := tinySpec(h, c.model, "")
				var armed atomic.Bool
				var firstComputed atomic.Int64 // a position
				c.model.FailDecode = func(_ int, b *engine.Batch) error {
					if armed.CompareAndSwap(true, false) {
						firstComputed.Store(int64(b.Pos[0]))
					}
					return nil
				}
				nodes := startMachines(h, first, tinySpec(h, c.model, ""))
				untilBenchmarked(nodes...)
				armed.Store(true)
				paused, peer := nodes[0], nodes[1]
				prompt := streamAndPause(t, h, nodes[c.entry], paused, peer, func() {})
				known := int64(prompt + paused.Metric("tandem_generated_tokens_total"))
				if recomputed := known - firstComputed.Load(); recomputed < 1 || recomputed > c.recomputed {
					t.Errorf("the peer recomputed %d of %d tokens, want 1 to %d", recomputed, known, c.recomputed)
				}

				untilMemberIs(peer, paused, "paused")
				if _, header := ask(t, paused, chat("hello", `,"max_tokens":2`), 200); header.Get("X-Tandem-Node") != peer.Name {
					t.Errorf("a new request ran on %s", header.Get("X-Tandem-Node"))
				}
				kvPost[any](t, peer, "/admin/nodes/"+paused.ID()+"/admin/cluster/pause", `{"on":false}`, 200)
				untilMemberIs(peer, paused, "ready")
			})
		})
	}
}

func TestWithoutAPeerAPauseLetsRequestsFinish(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		n := h.Start(tinySpec(h, enginetest.Options{}, ""))
		streamAndPause(t, h, n, n, nil, func() {
			if status, _, data := n.Post("/v1/chat/completions", chat("hello", "")); status != 503 || !strings.Contains(data, "n1 is paused (until resumed)") {
				t.Errorf("a new request: %d %s", status, data)
			}
		})
		kvPost[any](t, n, "/admin/cluster/pause", `{"seconds":-1}`, 400)
		kvPost[any](t, n, "/admin/cluster/pause", `{"on":false}`, 200)
		ask(t, n, chat("hello", `,"max_tokens":2`), 200)
	})
}

func TestAStreamReturnsIfThePeerCannotLoadTheModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {

		var broken atomic.Bool
		breaks := tinySpec(h, enginetest.Options{}, "")
		breaks.Configure = func(c *node.Config) {
			load := c.LoadBackend
			c.LoadBackend = func(ctx context.Context, o loadopts.Embedded) (engine.Backend, error) {
				if broken.Load() {
					return nil, errors.New("out of memory")
				}
				return load(ctx, o)
			}
		}
		nodes := startMachines(h, tinySpec(h, enginetest.Options{}, ""), breaks)
		paused, peer := nodes[0], nodes[1]
		broken.Store(true)
		kvPost[any](t, peer, "/admin/cluster/pause", `{}`, 200)
		untilUnloaded(peer)
		kvPost[any](t, peer, "/admin/cluster/pause", `{"on":false}`, 200)
		streamAndPause(t, h, peer, paused, peer, func() {})
	})
}

func TestTheEndOfAPauseLeavesADrainInPlace(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, ""))
		drain(t, nodes[0])
		kvPost[any](t, nodes[0], "/admin/cluster/pause", `{"seconds":3600}`, 200)
		untilMemberIs(nodes[1], nodes[0], "paused")
		kvPost[any](t, nodes[0], "/admin/cluster/pause", `{"on":false}`, 200)
		untilMemberIs(nodes[1], nodes[0], "draining")
	})
}
