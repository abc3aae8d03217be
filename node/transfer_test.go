package node_test

import (
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// slowPrefill is an engine whose prefill takes longer than a transfer.
var slowPrefill = enginetest.Options{TokenTime: 2 * time.Millisecond}

// prompted is a long prompt of its own.
func prompted(i int) string {
	return fmt.Sprintf("story %d: %s", i, strings.Repeat(fmt.Sprintf("and then %d ", i), 50+i%20))
}

// counted is the value of a metric with all its labels.
func counted(t *testing.T, n testNode, series string) float64 {
	t.Helper()
	_, text := n.Get("/metrics")
	m := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (\S+)$`).FindStringSubmatch(text)
	if m == nil {
		return 0
	}
	v, err := strconv.ParseFloat(m[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// alone answers prompts on a node that knows no other, and stops it.
func alone(t *testing.T, n *nodetest.Node, prompts []string) []string {
	t.Helper()

	out := make([]string, len(prompts))
	for i, p := range prompts {
		a, _ := ask(t, n, chat(p, `,"max_tokens":30`), 200)
		out[i] = a.Choices[0].Message.Content
	}
	n.Close()
	return out
}

// TestPromptsComputedElsewhere: the answer is the same whoever computes the prompt, and
// however its blocks come, and nothing of it stays anywhere.
func TestPromptsComputedElsewhere(t *testing.T) {
	skipShort(t, "starts and stops a cluster")
	t.Parallel()
	prompts := make([]string, 24)
	for i := range prompts {
		prompts[i] = prompted(i)
	}
	want := alone(t, nodetest.Start(t, enginetest.Options{}, nil), prompts)
	for _, shared := range []string{"off", "auto"} {
		t.Run("shared memory "+shared, func(t *testing.T) { computedElsewhere(t, shared, prompts, want) })
	}
}

func computedElsewhere(t *testing.T, shared string, prompts, want []string) {
	// Computing takes a while: what is computed in no time is not waited for.
	nodes := nodetest.StartCluster(t, 2, enginetest.Options{TokenTime: 500 * time.Microsecond}, func(_ int, c *node.Config) {
		c.Disagg, c.KVShared, c.ProbeSize = "always", shared, 0 // with probes of the default size
		if shared == "auto" {
			c.KVTransport = "shm" // on a busy machine, TCP may measure faster
		}
	})
	if shared == "auto" && runtime.GOOS == "linux" {
		for _, n := range nodes {
			n.Until("memory is shared with the other one", func(s node.Status) bool {
				return len(s.Cluster.Links) == 1 && slices.ContainsFunc(s.Cluster.Links[0].KV, func(w node.BulkWay) bool { return w.Transport == "shm" && w.Used })
			})
		}
	}
	var wg sync.WaitGroup
	for i, p := range prompts {
		wg.Go(func() {
			got, head := ask(t, nodes[i%2], chat(p, `,"max_tokens":30`), 200)
			if got.Choices[0].Message.Content != want[i] {
				t.Errorf("prompt %d, %s: %q, want %q", i, head.Get("X-Tandem-Reason"), got.Choices[0].Message.Content, want[i])
			}
			if got.Usage.Details.Cached >= 64 {
				t.Errorf("prompt %d is new, and yet %d of its tokens were not computed: %s", i, got.Usage.Details.Cached, head.Get("X-Tandem-Reason"))
			}
		})
		if i%4 == 3 {
			wg.Wait()
		}
	}
	wg.Wait()
	moved := 0.0
	for _, n := range nodes {
		moved += counted(t, n, `tandem_kv_moves_total{outcome="complete"}`)
		n.AtRest()
	}
	if moved < 20 {
		_, metrics := nodes[0].Get("/metrics")
		t.Errorf("%v complete transfers of 24: %q", moved, regexp.MustCompile(`(?m)^tandem_kv_moves_total.*$`).FindAllString(metrics, -1))
	}
}

// TestPromptsComputedElsewhereWithoutRoom: a node that has memory for a few blocks receives
// them all.
func TestPromptsComputedElsewhereWithoutRoom(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		prompts := make([]string, 8)
		for i := range prompts {
			prompts[i] = prompted(i)
		}
		want := alone(t, startReference(h).Node, prompts)
		o := enginetest.Options{TokenTime: 500 * time.Microsecond}
		const fiveBlocks = "--kv-ram 10KiB"
		nodes := startMachines(h, tinySpec(h, o, "--disagg always --role decode "+fiveBlocks), tinySpec(h, o, "--disagg always --role prefill"))
		for i, p := range prompts {
			got, head := ask(t, nodes[0], chat(p, `,"max_tokens":30`), 200)
			if got.Choices[0].Message.Content != want[i] {
				t.Errorf("prompt %d, %s: %q, want %q", i, head.Get("X-Tandem-Reason"), got.Choices[0].Message.Content, want[i])
			}
		}
		if got := counted(t, nodes[0], `tandem_kv_moves_total{outcome="complete"}`); got != float64(len(prompts)) {
			t.Errorf("%v complete transfers of %d", got, len(prompts))
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// TestKVFetched: what one node has computed, another one does not compute again.
func TestKVFetched(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		p := prompted(1)
		want := alone(t, startReference(h).Node, []string{p})
		nodes := startMachines(h, tinySpec(h, slowPrefill, ""), tinySpec(h, slowPrefill, ""))
		ask(t, nodes[1], chat("warm up, so that it is known how fast this is: "+prompted(2), `,"max_tokens":1`), 200)
		first, head := ask(t, nodes[0], chat(p, `,"max_tokens":30`), 200)
		answered := head.Get("X-Tandem-Node")
		a, b := nodes[0], nodes[1]
		if answered != a.Name {
			a, b = b, a
		}
		b.Until("it knows what the other one has", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == a.ID() && m.Blocks >= 9 })
		})
		drain(t, a, b)
		again, head := ask(t, b, chat(p, `,"max_tokens":30`), 200)
		if first.Choices[0].Message.Content != want[0] || again.Choices[0].Message.Content != want[0] {
			t.Errorf("%q and %q, want %q", first.Choices[0].Message.Content, again.Choices[0].Message.Content, want[0])
		}
		if got := head.Get("X-Tandem-Node"); got != b.Name || again.Usage.Details.Cached < 512 {
			t.Errorf("%s answered with %d cached tokens: %s", got, again.Usage.Details.Cached, head.Get("X-Tandem-Reason"))
		}
		if strings.Count(head.Get("X-Tandem-Reason"), "tokens fetched from "+a.Name) != 1 {
			t.Errorf("the reason must name the KV source once: %s", head.Get("X-Tandem-Reason"))
		}
		a.AtRest()
		b.AtRest()
	})
}

// TestTurnsGoBothWays: whoever computes the prompt of the next turn gets from the node that
// answers what that has generated, and gives back what is new.
func TestTurnsGoBothWays(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		first, second := prompted(3), prompted(4)
		turn := func(answers ...string) string {
			messages := fmt.Sprintf(`{"role":"user","content":%q}`, first)
			for _, a := range answers {
				messages += fmt.Sprintf(`,{"role":"assistant","content":%q},{"role":"user","content":%q}`, a, second)
			}
			return `{"model":"tiny","temperature":0,"max_tokens":400,"messages":[` + messages + `]}`
		}
		lone := startReference(h)
		one, _ := ask(t, lone, turn(), 200)
		said := one.Choices[0].Message.Content
		two, _ := ask(t, lone, turn(said), 200)
		lone.Shutdown()

		nodes := startMachines(h, tinySpec(h, slowPrefill, "--disagg always --role decode"), tinySpec(h, slowPrefill, "--disagg always --role prefill"))
		answers, computes := nodes[0], nodes[1]
		complete := func(n *household.Machine) float64 { return counted(t, n, `tandem_kv_moves_total{outcome="complete"}`) }
		if got, head := ask(t, answers, turn(), 200); got.Choices[0].Message.Content != said || complete(answers) != 1 || complete(computes) != 0 {
			t.Fatalf("the first turn: %s, %v and %v transfers", head.Get("X-Tandem-Reason"), complete(answers), complete(computes))
		}
		computes.Until("it knows what was generated", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == answers.ID() && m.Blocks >= (one.Usage.PromptTokens+400)/64 })
		})
		got, head := ask(t, answers, turn(said), 200)
		if got.Choices[0].Message.Content != two.Choices[0].Message.Content {
			t.Errorf("the second turn, %s: another text than that of a lone node", head.Get("X-Tandem-Reason"))
		}
		if complete(answers) != 2 || complete(computes) != 1 {
			t.Errorf("the second turn, %s: %v transfers to the node that answers and %v to the one that computes; want 2 and 1", head.Get("X-Tandem-Reason"), complete(answers), complete(computes))
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// TestKVFetchedFromSeveral: nodes that hold the same prefix give it together.
func TestKVFetchedFromSeveral(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		p := prompted(1)
		want := alone(t, startReference(h).Node, []string{p})
		spec := tinySpec(h, slowPrefill, "--block 16")
		nodes := startMachines(h, spec, spec, spec)
		last := nodes[2]
		last.Until("it has connections for data to both", func(s node.Status) bool {
			return len(s.Cluster.Links) == 2 && !slices.ContainsFunc(s.Cluster.Links, func(l node.PeerLink) bool {
				return !slices.ContainsFunc(l.KV, func(w node.BulkWay) bool { return w.Goodput > 0 })
			})
		})
		for i, n := range nodes {
			// It answers itself, as the others take nothing new, and is known to be slower than the wire.
			if status, _, data := n.Post("/admin/cluster/drain", `{"on":false}`); status != 200 {
				t.Fatalf("drain: %d %s", status, data)
			}
			for j, other := range nodes {
				if j != i {
					other.Until("it knows that somebody takes requests", func(s node.Status) bool {
						return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == n.ID() && m.State == "ready" })
					})
					drain(t, other, n)
				}
			}
			ask(t, n, chat(prompted(10+i), `,"max_tokens":1`), 200)
			got, head := ask(t, n, chat(p, `,"max_tokens":30`), 200)
			if got.Choices[0].Message.Content != want[0] || head.Get("X-Tandem-Node") != n.Name {
				t.Errorf("%s, %s: %q, want %q", head.Get("X-Tandem-Node"), head.Get("X-Tandem-Reason"), got.Choices[0].Message.Content, want[0])
			}
			last.Until("it knows what that has", func(s node.Status) bool {
				return i == 2 || slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == n.ID() && m.Blocks >= 64 })
			})
		}
		if got := counted(t, last, `tandem_kv_moves_total{outcome="complete"}`); got != 2 {
			t.Errorf("%v transfers; want one from each of the others", got)
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}
