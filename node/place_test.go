package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// TestEngineThatBreaks: another node goes on with the answer, and gets what comes until the
// one that broke has had its pause, though that tells that it is well.
func TestEngineThatBreaks(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var broken atomic.Bool
		breaks := babble()
		breaks.FailDecode = func(int, *engine.Batch) error {
			if broken.Load() {
				return errors.New("a planted fault")
			}
			return nil
		}
		nodes := startMachines(h, tinySpec(h, breaks, ""), tinySpec(h, babble(), ""))
		want, _ := ask(t, nodes[1], chat("tell me all", `,"max_tokens":200`), 200)
		got := read(t, openChat(t, t.Context(), nodes[0], "tell me all", `,"max_tokens":200`), func(text string) { broken.Store(broken.Load() || len(text) > 50) })
		if got.node != "n1" || got.text != want.Choices[0].Message.Content || got.completion != 200 {
			t.Errorf("%s began; %d tokens: %q\nwant %q", got.node, got.completion, got.text, want.Choices[0].Message.Content)
		}
		for i := range 3 {
			_, head := ask(t, nodes[0], chat(fmt.Sprintf("question %d", i), `,"max_tokens":2`), 200)
			if reason := head.Get("X-Tandem-Reason"); head.Get("X-Tandem-Node") != "n2" || !strings.Contains(reason, "n1: failed a request") {
				t.Errorf("question %d: %s", i, reason)
			}
		}
		broken.Store(false)
		nodes[0].Until("it may have its turn again", func(node.Status) bool { // unless the other one is faster
			_, head := ask(t, nodes[0], chat("are you well", `,"max_tokens":2`), 200)
			return !strings.Contains(head.Get("X-Tandem-Reason"), "failed a request")
		})
		drain(t, nodes[1], nodes[0])
		if _, head := ask(t, nodes[0], chat("are you well", `,"max_tokens":2`), 200); head.Get("X-Tandem-Node") != "n1" {
			t.Errorf("without the other one %s answers: %s", head.Get("X-Tandem-Node"), head.Get("X-Tandem-Reason"))
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// TestEngineThatBreaksBesideAFullNode: the answer waits until that one has room, and is whole.
func TestEngineThatBreaksBesideAFullNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var broken atomic.Bool
		breaks, slow := babble(), enginetest.Options{StepTime: 10 * time.Millisecond}
		ctx, leave := context.WithCancel(t.Context()) // of those who fill n2
		defer leave()
		breaks.FailDecode = func(int, *engine.Batch) error {
			if broken.Load() {
				time.AfterFunc(300*time.Millisecond, leave) // the answer has looked for a node by then
				return errors.New("a planted fault")
			}
			return nil
		}
		const flags = "--parallel 1 --queue 1"
		nodes := startMachines(h, tinySpec(h, breaks, flags), tinySpec(h, slow, flags))
		want, _ := ask(t, nodes[1], chat("tell me all", `,"max_tokens":60`), 200)

		drain(t, nodes[0], nodes[1])
		var filling sync.WaitGroup
		defer filling.Wait()
		for range 2 {
			filling.Go(func() {
				if resp, err := beginPost(ctx, nodes[1], "/v1/chat/completions", chat("go on", `,"max_tokens":900`)); err == nil {
					resp.Body.Close()
				}
			})
		}
		nodes[1].Until("it is full", func(s node.Status) bool { return s.Models[0].Running == 1 && s.Models[0].Queued == 1 })
		if status, _, data := nodes[0].Post("/admin/cluster/drain", `{"on":false}`); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		nodes[0].Until("it answers again", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.Name == "n1" && m.State == "ready" })
		})

		got := read(t, openChat(t, t.Context(), nodes[0], "tell me all", `,"max_tokens":60`), func(text string) { broken.Store(broken.Load() || len(text) > 20) })
		if got.node != "n1" || got.text != want.Choices[0].Message.Content {
			t.Errorf("%s began: %q\nwant %q", got.node, got.text, want.Choices[0].Message.Content)
		}
	})
}

// TestModelsThatShareANode: a node that answers with another model is no idle one.
func TestModelsThatShareANode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := startMachines(h, tinySpec(h, babble(), modelFlag(t, h, "own", gguftest.Qwen3().Writer())), tinySpec(h, babble(), ""))
		nodes[0].Until("the digest is known", func(node.Status) bool {
			_, list := nodes[0].Get("/api/tags")
			return !strings.Contains(list, strings.Repeat("0", 64))
		})
		if _, head := ask(t, nodes[0], chat("first", `,"max_tokens":2`), 200); head.Get("X-Tandem-Node") != "n1" {
			t.Errorf("while all are idle: %s", head.Get("X-Tandem-Reason"))
		}
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		body := strings.Replace(chat("go on", `,"stream":true,"max_tokens":900`), "tiny", "own", 1)
		resp, err := beginPost(ctx, nodes[0], "/v1/chat/completions", body)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		nodes[0].Until("requests go to the idle node", func(node.Status) bool {
			_, head := ask(t, nodes[0], chat("next", `,"max_tokens":2`), 200)
			return head.Get("X-Tandem-Node") == "n2" && strings.Contains(head.Get("X-Tandem-Reason"), "n1 is busy with other models")
		})
	})
}

// TestStrangersAreNamed: nodes whose KV differs say so, instead of asking each other, as long
// as both are there.
func TestStrangersAreNamed(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := startMachines(h, tinySpec(h, says("x"), "--block 32"), tinySpec(h, says("x"), ""))
		for _, n := range nodes {
			saysProblem(n, "cannot use each other's KV", "--block is", "32 on n1", "64 on n2")
		}
		nodes[1].Kill()
		nodes[0].Until("the other one has failed", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.State == "failed" })
		})
		if _, status := nodes[0].Get("/admin/status"); strings.Contains(status, "each other's KV") {
			t.Errorf("it is compared with a node that is gone: %s", status)
		}
	})
}
