package node_test

// The scenarios of settings_test.go that run two nodes in virtual time.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// startPair starts two machines. A flag changes the first one, and a setting is made through the
// second.
func startPair(t *testing.T, h *household.House, c change, first, second household.Spec) (a, b *household.Machine) {
	t.Helper()
	first.Flags = c.flags(first.Flags)
	a, b = h.Start(first), h.Start(second)
	h.Settle()
	if c.setting != "" {
		if status, _, data := b.Post("/admin/cluster/settings", fmt.Sprintf(`{"name":%q,"value":%q}`, c.setting, c.value)); status != http.StatusOK {
			t.Fatalf("%d %s", status, data)
		}
		elapse(time.Second)
	}
	return a, b
}

func joiningScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		base := "--model " + h.Tiny + frugal
		first := h.Start(household.Spec{Flags: base})
		h.Start(household.Spec{Flags: c.resolve("$FIRST", addressOf(first)).flags(base), Alone: true})
		elapse(5 * time.Second)
		return facts{"members": len(layoutStatus(first.Node).Cluster.Members)}
	})
}

func secretScenario(t *testing.T, c change) facts {
	const secret = "the-right-long-secret"
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	give := withFlags(t, cmp.Or(c.resolve("$SECRET", secret, "$FILE", file).flags(""), "--secret a-wrong-long-secret"))
	return observe(t, func(t *testing.T, h *household.House) facts {

		spec := household.Spec{Flags: "--model " + h.Tiny + frugal}
		first := h.Start(household.Spec{Flags: spec.Flags + " --secret " + secret})
		spec.Configure = func(c *node.Config) {
			c.Secret = ""
			give(c)
		}
		h.Start(spec)
		elapse(3 * time.Second)
		return facts{"members": len(layoutStatus(first.Node).Cluster.Members)}
	})
}

// watchPort reports whether a TCP connection has reached a port of a host.
func watchPort(t *testing.T, host sockets.Network, port string) *atomic.Bool {
	listener, err := sockets.Listen(host, ":"+port)
	if err != nil {
		t.Fatal(err)
	}
	dialled := new(atomic.Bool)
	t.Cleanup(func() { listener.Close() })
	go func() {
		if conn, err := listener.Accept(); err == nil {
			dialled.Store(true)
			conn.Close()
		}
	}()
	return dialled
}

// addressScenario changes the second node, and reports where the first one reaches it. Nodes fall
// back to TCP at an address where nobody answers on UDP.
func addressScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		base, router := "--model "+h.Tiny+frugal, h.NewHost()
		first := h.Start(household.Spec{Flags: base})
		atRouter := watchPort(t, router.NewProcess(), "9495")
		var atRemapped *atomic.Bool
		second := h.Add(household.Spec{Configure: func(c *node.Config) { atRemapped = watchPort(t, c.Network, "19496") }})
		second.Spec.Flags = c.resolve("$HOST", addressOf(second), "$ROUTER", router.Addr().String()).flags(base)
		second.Start()
		elapse(12 * time.Second)
		cluster := layoutStatus(first.Node).Cluster
		seen := facts{"members": len(cluster.Members), "router is dialled": atRouter.Load(), "remapped port is dialled": atRemapped.Load()}
		for _, port := range []string{"7000", "9495"} {
			if conn, err := router.NewProcess().DialTCP(t.Context(), &net.Dialer{}, net.JoinHostPort(addressOf(second), port)); err == nil {
				seen["gossip port"] = port
				conn.Close()
			}
		}
		for _, link := range cluster.Links {
			if link.ID == second.ID() {
				_, seen["link port"], _ = net.SplitHostPort(link.Addr)
			}
		}
		return seen
	})
}

// decoders sends four unrelated requests, one after the other, and names the nodes that answered.
func decoders(t *testing.T, entry *household.Machine, tokens, maxTokens int) string {
	used := map[string]bool{}
	for topic := range 4 {
		used[mustComplete(t, entry, promptOf(nodetest.Model, topic, tokens, maxTokens)).Get("X-Tandem-Node")] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(used)), ",")
}

func routingScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		spec := household.Spec{Flags: "--kv-disk 0 --model " + h.Tiny}
		entry, _ := startPair(t, h, c, spec, spec)
		return facts{"decoded by": decoders(t, entry, 20, 2)}
	})
}

// modelOfNamelessRequest is the model that answers a request that names none.
func modelOfNamelessRequest(t *testing.T, m *household.Machine) string {
	t.Helper()
	var response struct{ Model string }
	if status, _, data := m.Post("/v1/completions", `{"prompt":"hello","max_tokens":1}`); status != http.StatusOK || json.Unmarshal([]byte(data), &response) != nil {
		t.Errorf("%d %s", status, data)
	}
	return response.Model
}

// defaultModelScenario has the other model only on the second node. Whatever is chosen, a name
// without a model is refused, and the node's own default returns when that node is gone.
func defaultModelScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		flags := "--kv-disk 0 --model " + h.Tiny
		entry, second := startPair(t, h, c, household.Spec{Flags: flags}, household.Spec{Flags: flags + " --model " + otherModel(h)})
		if status := statusOfPost(entry, "/admin/cluster/settings", `{"name":"default_model","value":"absent"}`); status != http.StatusBadRequest {
			t.Errorf("choosing an absent model: status %d", status)
		}
		seen := facts{"answers": modelOfNamelessRequest(t, entry)}
		second.Shutdown()
		elapse(time.Minute)
		if got := modelOfNamelessRequest(t, entry); got != nodetest.Model {
			t.Errorf("without the second node, %s answers", got)
		}
		return seen
	})
}

// remotePrefillScenario has a prefill node that is too slow to be worth asking.
func remotePrefillScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		base := "--kv-disk 0 --model " + h.Tiny
		slower := enginetest.Options{StepTime: 20 * time.Millisecond, TokenTime: time.Millisecond}
		entry, _ := startPair(t, h, c, household.Spec{Flags: base + " --role decode"}, household.Spec{Flags: base + " --role prefill", Engine: slower})
		return facts{"prefill": mustComplete(t, entry, promptOf(nodetest.Model, 0, 600, 1)).Get("X-Tandem-Prefill")}
	})
}

// unlikeNodesScenario has a node that begins at once and takes 90 ms a token, and one that begins
// after 1.6 s and takes 13 ms.
func unlikeNodesScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		base := "--kv-disk 0 --speculate off --model " + h.Tiny
		eager := household.Spec{Name: "eager", Flags: base, Engine: enginetest.Options{StepTime: 90 * time.Millisecond, TokenTime: 10 * time.Microsecond}}
		fluent := household.Spec{Name: "fluent", Flags: base, Engine: enginetest.Options{StepTime: 5 * time.Millisecond, TokenTime: 8 * time.Millisecond}}
		entry, other := startPair(t, h, c, eager, fluent)
		untilMeasured(entry, other)
		return facts{"decoded by": decoders(t, entry, 56, 12)} // less than a block, so no later turns count
	})
}

// untilMeasured waits until the self-benchmarks have ended and their rates are reported.
func untilMeasured(machines ...*household.Machine) {
	for _, m := range machines {
		m.Until("its rates are measured", func(s node.Status) bool { return len(s.Models) > 0 && s.Models[0].Rates.Measured != nil })
	}
	elapse(time.Second)
}

// keepAsking has each client send one request after the other for a time.
func keepAsking(t *testing.T, entry *household.Machine, clients int, length time.Duration, body func(topic int) string) {
	var all sync.WaitGroup
	var topics atomic.Int64
	end := time.Now().Add(length)
	for range clients {
		all.Go(func() {
			for time.Now().Before(end) && !t.Failed() {
				mustComplete(t, entry, body(int(topics.Add(1))))
			}
		})
	}
	all.Wait()
}

// busyModelScenario keeps the slots of a model full beside an idle node, which is the one to change.
func busyModelScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		busy := household.Spec{Flags: "--parallel 1 --model " + otherModel(h) + frugal, Engine: enginetest.Options{StepTime: 500 * time.Millisecond}}
		idle, owner := startPair(t, h, c, household.Spec{Flags: "--model " + h.Tiny + frugal}, busy)
		keepAsking(t, owner, 3, 25*time.Second, func(topic int) string { return promptOf("other", topic, 10, 4) })
		return facts{"replicated": hasReplicaFile(idle.Node)}
	})
}

// longPromptScenario misses the default TTFT SLO between two of the planner's full searches.
func longPromptScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		firstSearch := time.Now().Add(200 * time.Second)
		base := "--kv-disk 0 --speculate off --ctx 4096 --model " + h.Tiny
		reader := household.Spec{Flags: base, Engine: enginetest.Options{StepTime: 45 * time.Millisecond, TokenTime: 400 * time.Microsecond}}
		writer := household.Spec{Flags: base, Engine: enginetest.Options{StepTime: 5 * time.Millisecond, TokenTime: 4 * time.Millisecond}}
		entry, _ := startPair(t, h, c, reader, writer)
		elapse(time.Until(firstSearch))
		keepAsking(t, entry, 1, 40*time.Second, func(topic int) string { return promptOf(nodetest.Model, topic, 2000, 100) })
		planner := layoutStatus(entry.Node).Planner
		return facts{"roles are split": len(planner.History) > 0, "reasons": planner.Reasons}
	})
}

func splitScenario(t *testing.T, c change) facts    { return observeSplit(t, c, "") }
func twoStageScenario(t *testing.T, c change) facts { return observeSplit(t, c, " --stages 2") }

func withFakeSlices(c *node.Config) {
	c.LoadExperts = func(path string) (engine.Experts, error) { return enginetest.LoadExperts(path, enginetest.Options{}) }
	c.LoadBackend = func(_ context.Context, o llama.Options) (engine.Backend, error) {
		return enginetest.Load(engine.LoadOptions(o), enginetest.Options{StepTime: 20 * time.Millisecond})
	}
}

func observeSplit(t *testing.T, c change, base string) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		h.Start(household.Spec{Flags: "--model " + h.Tiny + frugal, Configure: withFakeSlices})
		file := h.WriteModel("divisible", gguftest.Files(gguftest.Divisible("llama"))[0])
		head := h.Add(household.Spec{Flags: c.flags("--model " + file + frugal + base), Configure: withFakeSlices})
		head.Start()
		elapse(5 * time.Second)
		mustComplete(t, head, promptOf("divisible", 0, 10, 2))
		split := "none"
		for _, p := range layoutStatus(head.Node).Pipelines {
			if split = p.Mode; split == "" {
				split = "pipeline"
			}
		}
		return facts{"split": split}
	})
}

// writeScript writes a program that creates the file path+".ran".
func writeScript(t *testing.T, path string) string {
	if err := os.WriteFile(path, []byte("#!/bin/sh\n: >\"$0.ran\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

// wakeScenario asks for the model of a sleeping node, which takes 5 s to wake.
func wakeScenario(t *testing.T, c change) facts {
	script := writeScript(t, filepath.Join(t.TempDir(), "wake"))
	return observe(t, func(t *testing.T, h *household.House) facts {
		sleeper := household.Spec{Name: "desk", Flags: "--sleep-after 15s --model " + otherModel(h) + frugal}
		hub, desk := startPair(t, h, c.resolve("$SCRIPT", script), household.Spec{Flags: "--model " + h.Tiny + frugal}, sleeper)
		elapse(30 * time.Second)
		if !desk.Asleep() {
			t.Fatal("the node does not sleep")
		}
		status := statusOfPost(hub, "/v1/completions", promptOf("other", 0, 10, 1))
		return facts{"status": status, "script ran": fileExists(script + ".ran")}
	})
}
