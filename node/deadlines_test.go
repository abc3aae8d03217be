package node_test

// The deadlines of the scenarios in tools/e2e. Those scripts check outcomes with real processes,
// whose times depend on the machine.

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets"
	"tandem/node"
	"tandem/node/api"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func durationOf(do func()) time.Duration {
	began := time.Now()
	do()
	return time.Since(began)
}

func meetsDeadline(t *testing.T, limit time.Duration, what string, do func()) {
	t.Helper()
	if took := durationOf(do); took > limit {
		t.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}

// sendPaced begins one request after each interval, and waits until all have ended.
func sendPaced(count int, interval time.Duration, request func(i int)) {
	var clients sync.WaitGroup
	for i := range count {
		clients.Go(func() { request(i) })
		time.Sleep(interval)
	}
	clients.Wait()
}

func unplannedSpec(h *household.House, flags string) household.Spec {
	return household.Spec{Flags: "--planner off --model " + h.Tiny + " " + flags}
}

func untilWhole(nodes []*household.Machine) {
	for _, n := range nodes {
		for _, peer := range nodes {
			untilMemberIs(n, peer, "ready")
		}
		n.Until("it has quorum", func(s node.Status) bool { return s.Cluster.Quorum })
	}
}

func TestDeadlinesBesideSilentConnections(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		n := h.Start(unplannedSpec(h, ""))
		dial := sockets.DialContext(h.NewHost().NewProcess(), &net.Dialer{})
		for port, count := range map[string]int{"9494": api.MaxConnections + 50, "9495": 200, "9496": 200} {
			for range count {
				conn, err := dial(t.Context(), "tcp", net.JoinHostPort(addressOf(n), port))
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
			}
		}
		meetsDeadline(t, time.Second, "a request", func() { mustComplete(t, n, completionOf(nodetest.Model)) })
		meetsDeadline(t, 5*time.Second, "joining", func() { untilMemberIs(n, h.Start(unplannedSpec(h, "")), "ready") })
	})
}

func TestDeadlinesOfAPipelineWithoutASpare(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		model := gguftest.Llama()
		model.Layers, model.KVHeads, model.HeadDim, model.Context = 16, 4, 128, 131072
		const flags = "--memory-limit 72MiB --ctx 1024 --parallel 1 --model tandem-tiny"
		nodes := startMachines(h, unplannedSpec(h, "--stages off"),
			household.Spec{Flags: flags + " --model " + h.WriteModel("big", model.Bytes())}, household.Spec{Flags: flags})
		resp, err := beginPost(t.Context(), nodes[0], "/v1/completions", `{"model":"big","prompt":"a","max_tokens":900,"ignore_eos":true,"stream":true}`)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		time.Sleep(time.Second)
		nodes[2].Kill()
		meetsDeadline(t, 10*time.Second, "the error", func() {
			data, _ := io.ReadAll(resp.Body)
			if resp.StatusCode != http.StatusOK || !strings.Contains(string(data), "of memory is missing") {
				t.Errorf("status %d, and the stream ends with %s", resp.StatusCode, data[max(0, len(data)-500):])
			}
		})
	})
}

func TestDeadlinesOfFailover(t *testing.T) {
	type machine = *household.Machine
	for name, fault := range map[string]struct {
		begin, end func(machine)
		state      string
	}{
		"kill":     {machine.Kill, machine.Start, "failed"},
		"shutdown": {machine.Shutdown, machine.Start, "left"},
		"freeze":   {func(m machine) { m.SetFrozen(true) }, func(m machine) { m.SetFrozen(false) }, "failed"},
		"cable":    {func(m machine) { m.SetUnplugged(true) }, func(m machine) { m.SetUnplugged(false) }, "failed"},
	} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				nodes := h.StartCluster(3, unplannedSpec(h, ""))
				untilBenchmarked(nodes...)
				entry := nodes[0]
				drain(t, entry)
				body := promptOf(nodetest.Model, 0, 640, 4)
				served := mustComplete(t, entry, body).Get("X-Tandem-Node")
				holder := nodes[slices.IndexFunc(nodes, func(m machine) bool { return m.Name == served })]
				traffic := func(limit time.Duration, what string) {
					sendPaced(50, 200*time.Millisecond, func(int) {
						meetsDeadline(t, limit, what, func() { mustComplete(t, entry, body) })
					})
				}

				var load sync.WaitGroup
				load.Go(func() { traffic(15*time.Second, "a request during the fault") })
				time.Sleep(time.Second)
				fault.begin(holder)
				meetsDeadline(t, 10*time.Second, "noticing the fault", func() { untilMemberIs(entry, holder, fault.state) })
				load.Wait()
				traffic(2*time.Second, "a request after the fault")

				mustPost(t, entry, "/admin/cluster/drain", `{"on":false}`)
				fault.end(holder)
				meetsDeadline(t, 15*time.Second, "the return", func() { untilWhole(nodes) })
			})
		})
	}
}

func TestDeadlinesBesideANodeThatLoads(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := unplannedSpec(h, "")
		entry := h.Start(spec)
		spec.LoadTime = 30 * time.Second
		h.Add(spec).Start()
		sendPaced(100, 200*time.Millisecond, func(i int) {
			meetsDeadline(t, 2*time.Second, "a request", func() { mustComplete(t, entry, promptOf(nodetest.Model, i, 30, 4)) })
		})
	})
}

func TestDeadlinesWithoutAModelsOnlyNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := startMachines(h, unplannedSpec(h, ""), unplannedSpec(h, "--model "+otherModel(h)))
		entry, holder := nodes[0], nodes[1]
		refused := func(int) { wantResponse(t, entry, "/v1/completions", completionOf("other"), 503, "error") }
		mustComplete(t, entry, completionOf("other"))
		holder.SetFrozen(true)
		untilMemberIs(entry, holder, "failed")
		meetsDeadline(t, 5*time.Second, "the refusal", func() { refused(0) })
		holder.SetFrozen(false)
		meetsDeadline(t, 30*time.Second, "the return", func() { untilStatus(entry, "other", 200, "") })
		holder.Kill()
		meetsDeadline(t, 5*time.Second, "refusing a burst after a kill", func() { sendPaced(32, time.Millisecond, refused) })
	})
}

func TestDeadlinesAfterClientsLeave(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, unplannedSpec(h, ""))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		sendPaced(64, time.Millisecond, func(i int) {
			if resp, err := beginPost(ctx, nodes[0], "/v1/completions", promptOf(nodetest.Model, i, 400, 500)); err == nil {
				resp.Body.Close()
				t.Errorf("status %d before the client left", resp.StatusCode)
			}
		})
		meetsDeadline(t, 2*time.Second, "freeing both nodes", func() {
			for _, n := range nodes {
				n.AtRest()
			}
		})
	})
}

func TestDeadlinesAtRest(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(3, unplannedSpec(h, ""))
		untilBenchmarked(nodes...)
		drain(t, nodes[0])
		forward := func() { mustComplete(t, nodes[0], completionOf(nodetest.Model)) }
		warm := durationOf(forward)
		time.Sleep(2 * time.Minute)
		meetsDeadline(t, warm+5*time.Millisecond, "the first request", forward)

		time.Sleep(10 * time.Second)
		leader := layoutStatus(nodes[0]).Cluster.Leader
		i := slices.IndexFunc(nodes, func(m *household.Machine) bool { return m.ID() == leader })
		other := nodes[(i+1)%len(nodes)]
		nodes[i].SetFrozen(true)
		meetsDeadline(t, 10*time.Second, "replacing the leader", func() {
			untilMemberIs(other, nodes[i], "failed")
			other.Until("another node leads", func(s node.Status) bool { return s.Cluster.Quorum && s.Cluster.Leader != leader })
		})
	})
}

func TestDeadlinesWithoutQuorum(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, unplannedSpec(h, ""))
		voter, other := nodes[0], nodes[1]
		voter.Kill()
		meetsDeadline(t, 20*time.Second, "noticing the loss", func() {
			other.Until("it has no quorum", func(s node.Status) bool { return !s.Cluster.Quorum })
		})
		meetsDeadline(t, 5*time.Second, "refusing a change", func() {
			wantResponse(t, other, "/admin/cluster/settings", `{"name":"disagg","value":"never"}`, 503, "0 of 1")
		})
		voter.Start()
		meetsDeadline(t, 15*time.Second, "the return", func() { untilWhole(nodes) })
	})
}

func TestDeadlinesOfRemotePrefill(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const slots, queue = 8, 16
		nodes := startMachines(h, unplannedSpec(h, fmt.Sprintf("--role decode --disagg always --parallel %d --queue %d", slots, queue)),
			unplannedSpec(h, "--role prefill"))
		untilBenchmarked(nodes...)
		decoder, prefiller := nodes[0], nodes[1]
		body := func(topic int) string { return promptOf(nodetest.Model, topic, 384, 64) }
		single := durationOf(func() { mustComplete(t, decoder, body(900)) })
		var refused atomic.Int32
		sendPaced(100, 50*time.Millisecond, func(i int) {
			meetsDeadline(t, (slots+queue)*single, "a request under overload", func() {
				if statusOfPost(decoder, "/v1/completions", body(i)) != http.StatusOK {
					refused.Add(1)
				}
			})
		})
		if refused.Load() == 0 {
			t.Error("no request was refused, so the nodes were not overloaded")
		}
		meetsDeadline(t, 2*time.Second, "freeing the decode node", decoder.AtRest)
		meetsDeadline(t, single*3/2, "a request after the overload", func() { mustComplete(t, decoder, body(901)) })

		prefiller.AtRest()
		var client sync.WaitGroup
		client.Go(func() { mustComplete(t, decoder, body(902)) })
		prefiller.Until("it prefills", func(s node.Status) bool { return s.Requests.Running == 1 })
		prefiller.SetUnplugged(true)
		meetsDeadline(t, 20*time.Second, "a request whose prefill node is cut off", client.Wait)
	})
}
