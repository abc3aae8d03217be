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
	"tandem/node/engine/enginetest"
)

// session is a coding agent. All have the same system prompt, and each turn extends the last prompt.
type session struct {
	entry       *household.Machine
	model, text string
	token       string // the text of one token
	turns       []*pending
}

func newSession(entry *household.Machine, model, name string) *session {
	token := map[string]string{"tiny": "x", "shared": " the"}[model]
	return &session{entry: entry, model: model, token: token, text: strings.Repeat(token, 5000) + "#" + name}
}

func (s *session) send(t *testing.T) *pending {
	s.text += fmt.Sprint("#", len(s.turns), strings.Repeat(s.token, 400))
	s.turns = append(s.turns, sendChat(t, s.entry, "batch", s.model, s.text, 150))
	return s.turns[len(s.turns)-1]
}

func (s *session) moves() (count int) {
	for i := 1; i < len(s.turns); i++ {
		if s.turns[i].node != s.turns[i-1].node {
			count++
		}
	}
	return count
}

// workSideBySide begins two sessions one after the other, so that the second follows the system prompt to
// the node of the first. Then their turns overlap.
func workSideBySide(t *testing.T, a, b *session) {
	t.Helper()
	first := a.send(t).wait(t)
	time.Sleep(time.Second) // until another entry node knows that it has ended
	if second := b.send(t).wait(t); first.node != second.node {
		t.Fatalf("the second session left the cached system prompt on an idle node: %s", second.reason)
	}
	for range 8 {
		time.Sleep(time.Second)
		first := a.send(t)
		time.Sleep(time.Second)
		b.send(t).wait(t)
		first.wait(t)
	}
	if last := len(a.turns) - 1; a.turns[last].node == b.turns[last].node || a.moves()+b.moves() != 1 {
		t.Errorf("after %d and %d moves: %s\n%s", a.moves(), b.moves(), a.turns[last].reason, b.turns[last].reason)
	}
}

func startEqualNodes(h *household.House, link memnet.Link) []*household.Machine {
	spec := tinySpec(h, enginetest.Options{StepTime: 20 * time.Millisecond, TokenTime: 2 * time.Millisecond},
		"--ctx 16384 --parallel 4 --kv-ram 64MiB --speculate off --kv-transport quic "+lateKeys)
	spec.Link = link
	spec.Configure = func(c *node.Config) { c.ProbeSize = 32 << 10 }
	nodes := startMachines(h, spec, spec)
	time.Sleep(2 * time.Minute) // for the self-benchmarks
	return nodes
}

func TestTwoSessionsSpreadOverTwoNodes(t *testing.T) {
	for name, entryOfSecond := range map[string]int{"one entry node": 0, "two entry nodes": 1} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				nodes := startEqualNodes(h, household.Gigabit)
				workSideBySide(t, newSession(nodes[0], "tiny", "a"), newSession(nodes[entryOfSecond], "tiny", "b"))
			})
		})
	}
}

func TestTwoSessionsSpreadOverTwoUpstreams(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 1")
		for _, server := range []*household.Upstream{r.a, r.b} {
			server.Change(func(s *household.UpstreamSpec) { s.Prompts = 16 })
		}
		r.measureBoth()
		workSideBySide(t, newSession(r.owner, "shared", "a"), newSession(r.owner, "shared", "b"))
	})
}

func TestKVGoesAheadOfAMovingSession(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		link := household.Gigabit
		link.SidePort, link.SideBitsPerSecond = 9496, 200e3 // it carries the system prompt's KV in 7 s, which is faster than prefill
		nodes := startEqualNodes(h, link)
		a, b := newSession(nodes[0], "tiny", "a"), newSession(nodes[0], "tiny", "b")
		workSideBySide(t, a, b)
		announced := false
		for _, p := range slices.Concat(a.turns[1:], b.turns) {
			t.Log(p.ttft, p.reason)
			announced = announced || strings.Contains(p.reason, "prefetching to")
			if p.ttft > 4*time.Second {
				t.Errorf("a turn waited %v: %s", p.ttft, p.reason)
			}
		}
		if runs := nodes[0].Metric(backgroundRuns) + nodes[1].Metric(backgroundRuns); !announced || runs == 0 {
			t.Errorf("%d prefetches; announced: %v", runs, announced)
		}
	})
}

func TestOneSessionStaysOnItsNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := startEqualNodes(h, household.Gigabit)
		s := newSession(nodes[0], "tiny", "a")
		for turn := range 10 {
			s.entry = nodes[turn/2%2] // as behind a load balancer
			s.send(t).wait(t)
			time.Sleep(300 * time.Millisecond) // until the next report, the other entry node takes that turn for a stranger's
		}
		if prefetches := nodes[0].Metric(backgroundRuns) + nodes[1].Metric(backgroundRuns); s.moves() > 0 || prefetches > 0 {
			t.Errorf("%d moves and %d prefetches", s.moves(), prefetches)
		}
	})
}
