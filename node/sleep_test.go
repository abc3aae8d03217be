package node_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// untilAsleep waits until a machine with --sleep-after is suspended and the nodes know it, and
// returns what the last one shows.
func untilAsleep(sleeper *household.Machine, nodes ...*household.Machine) (shown node.Member, wakes int) {
	for _, n := range nodes {
		n.Until(sleeper.Name+" sleeps", func(s node.Status) bool {
			i := slices.IndexFunc(s.Cluster.Members, func(m node.Member) bool { return m.Name == sleeper.Name && m.State == "sleeping" })
			if i >= 0 {
				shown = s.Cluster.Members[i]
			}
			return sleeper.Asleep() && i >= 0
		})
	}
	return shown, len(sleeper.Wakes())
}

func TestSleepAndWake(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const chat = `{"model":"big","messages":[{"role":"user","content":"hi"}],"max_tokens":2}`
		big := modelFlag(t, h, "big", gguftest.Qwen3().Writer())
		waker := startNamed(h, "waker", tinySpec(h, enginetest.Options{}, "--wake-timeout 1s"))
		gpu := h.Start(household.Spec{Name: "gpu", Flags: big + "--sleep-after 10s"})
		untilAsleep(gpu, waker)
		fellAsleep := time.Now()

		// This node has missed the announcement, and has no means to wake anybody.
		spec := tinySpec(h, enginetest.Options{}, "")
		spec.Configure = func(c *node.Config) { c.WakePeer = func(string) {} }
		entry := startNamed(h, "entry", spec)
		untilAsleep(gpu, entry)
		entry.Until("the others have a quorum", func(s node.Status) bool {
			return s.Cluster.Quorum && slices.Equal(s.Cluster.Voters, []string{waker.ID()})
		})
		if _, list := entry.Get("/v1/models"); !strings.Contains(list, `"big`) {
			t.Errorf("models: %s", list)
		}
		if status, _, data := waker.Post("/api/show", `{"model":"big"}`); status != 200 {
			t.Errorf("show: %d %s", status, data)
		}
		if _, wakes := untilAsleep(gpu, waker, entry); wakes != 0 {
			t.Errorf("listing woke the node %d times", wakes)
		}

		time.Sleep(10 * time.Second)
		slept := time.Since(fellAsleep)
		if status, header, data := entry.Post("/v1/chat/completions", chat); status != 200 || header.Get("X-Tandem-Node") != "gpu" {
			t.Fatalf("chat: %d %v %s", status, header, data)
		}
		shown, _ := untilAsleep(gpu, waker, entry)
		if shown.WakeSeconds <= 0 || shown.SleptSeconds < slept.Seconds() || !strings.HasPrefix(shown.Detail, "asleep for ") {
			t.Errorf("after a wake: %+v", shown)
		}
		if s := entry.Status(t.Context()).(node.Status); len(s.Cluster.Problems)+len(s.Away) > 0 {
			t.Errorf("sleep raises an alarm: %v %v", s.Cluster.Problems, s.Away)
		}

		gpu.SetUnplugged(true)
		lastResort := h.Start(household.Spec{Name: "spare", Flags: big + "--role prefill"})
		waker.Until("it knows the spare", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool {
				return m.Name == "spare" && m.State == "ready" && slices.Contains(m.Models, "big")
			})
		})
		if status, header, data := waker.Post("/v1/chat/completions", chat); status != 200 || header.Get("X-Tandem-Node") != "spare" {
			t.Errorf("beside a node that does not wake: %d %v %s", status, header, data)
		}
		lastResort.Shutdown()
		if status, _, data := waker.Post("/v1/chat/completions", chat); status != 503 || !strings.Contains(data, "node gpu is asleep and did not wake") {
			t.Errorf("a node that does not wake: %d %s", status, data)
		}
		if status, _, data := waker.Post("/admin/cluster/remove", `{"node":"gpu"}`); status != 200 {
			t.Fatalf("remove: %d %s", status, data)
		}
		entry.Until("it forgets the removed node", func(s node.Status) bool {
			return !slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.Name == "gpu" && m.State != "left" })
		})
	})
}
