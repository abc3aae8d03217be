package node_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
)

// startTimed starts a server without timings or a cache.
func startTimed(h *household.House) *household.Upstream {
	return h.StartUpstream(household.UpstreamSpec{PrefillRate: 1000, TokenTime: 20 * time.Millisecond})
}

// replicaHouse is a node with two servers as the model "shared", and a second node without any.
type replicaHouse struct {
	t           *testing.T
	owner, peer *household.Machine
	a, b        *household.Upstream
	prompts     int
}

func startReplicas(t *testing.T, h *household.House, flags string) *replicaHouse {
	r := &replicaHouse{t: t, a: startTimed(h), b: startTimed(h)}
	flags += " " + lateKeys
	nodes := startMachines(h, tinySpec(h, says("native"), fmt.Sprintf("--upstream a=%s --upstream b=%s --upstream-replica a=shared --upstream-replica b=shared %s", r.a.URL, r.b.URL, flags)),
		tinySpec(h, says("native"), flags))
	r.owner, r.peer = nodes[0], nodes[1]
	untilUpstreams(r.peer, true, true)
	return r
}

// send sends a prompt that shares nothing with earlier ones.
func (r *replicaHouse) send(entry *household.Machine, key, model string, promptTokens, maxTokens int) *pending {
	r.prompts++
	return sendChat(r.t, entry, key, model, fmt.Sprint("#", r.prompts, strings.Repeat(" the", promptTokens)), maxTokens)
}

func (r *replicaHouse) measureBoth() {
	for _, model := range []string{"a/m", "a/m", "b/m", "b/m"} {
		r.send(r.owner, "batch", model, 400, 20).wait(r.t)
	}
	time.Sleep(time.Second)
}

func TestHeldRequestTakesTheFirstFreeReplica(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 1")
		r.measureBoth()
		for _, entry := range []*household.Machine{r.owner, r.peer} {
			long, short := r.send(entry, "batch", "shared", 100, 3000), r.send(entry, "batch", "shared", 100, 200)
			var held []*pending
			for range 4 {
				held = append(held, r.send(entry, "batch", "shared", 100, 10))
			}
			for _, p := range held {
				if p.wait(t).node != short.wait(t).node || p.ttft > 7*time.Second || !strings.Contains(p.reason, "for a free replica") {
					t.Errorf("after %v: %s", p.ttft, p.reason)
				}
			}
			long.wait(t)
			time.Sleep(time.Second)
		}
		r.owner.AtRest()
	})
}

func TestStatusCountsHeldRequests(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 1")
		r.measureBoth()
		queued := func() (sum int) {
			for _, u := range r.peer.Status(t.Context()).(node.Status).Upstreams {
				sum += u.Models[0].Queued
			}
			return sum
		}
		var all []*pending
		for range 7 {
			all = append(all, r.send(r.peer, "batch", "shared", 100, 500))
		}
		time.Sleep(time.Second)
		if got := queued(); got != 5 {
			t.Errorf("%d requests are queued, want 5", got)
		}
		for _, p := range all {
			p.wait(t)
		}
		if got := queued(); got != 0 {
			t.Errorf("%d requests are queued at the end", got)
		}
	})
}

func TestStatusCountsRequestsHeldForOwnEngines(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		server := startTimed(h)
		flags := fmt.Sprintf("--upstream a=%s --upstream-replica a=tiny --parallel 1 --ctx 8192 %s", server.URL, lateKeys)
		n := startMachines(h, tinySpec(h, enginetest.Options{StepTime: 20 * time.Millisecond}, flags))[0]
		untilUpstreams(n, true)
		time.Sleep(time.Minute) // for the self-benchmark
		var all []*pending
		for i := range 8 {
			all = append(all, sendChat(t, n, "batch", "tiny", fmt.Sprint("#", i, strings.Repeat(" the", 100)), 500))
			time.Sleep(500 * time.Millisecond)
		}
		s := n.Status(t.Context()).(node.Status)
		if own, upstream := s.Requests.Queued, s.Upstreams[0].Models[0].Queued; own == 0 || own+upstream != 6 {
			t.Errorf("%d requests are queued for the engine and %d for the upstream, want 6 in all", own, upstream)
		}
		for _, p := range all {
			p.wait(t)
		}
	})
}

func TestHeldRequestsKeepTheirOrder(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 8")
		r.measureBoth()
		var long []*pending
		for range 8 {
			long = append(long, r.send(r.owner, "batch", "shared", 10_000, 5))
		}
		long[7].cancel()
		short, urgent := r.send(r.owner, "batch", "shared", 1000, 5), r.send(r.owner, "owner", "shared", 10_000, 5)
		if short.wait(t).ttft > 12*time.Second || urgent.wait(t).ttft > 22*time.Second {
			t.Errorf("the short prompt took %v, and the urgent one %v", short.ttft, urgent.ttft)
		}
		for range 250 { // more than the servers manage
			r.send(r.owner, "batch", "shared", 2000, 5)
			time.Sleep(900 * time.Millisecond)
		}
		for i, p := range long[:7] {
			if p.wait(t).ttft > 180*time.Second {
				t.Errorf("long prompt %d starved for %v", i, p.ttft)
			}
		}
		time.Sleep(2 * time.Minute)
		r.owner.AtRest()
	})
}

func TestHeldRequestsAreBounded(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 2 --queue 2")
		r.measureBoth()
		var all []*pending
		for range 10 {
			all = append(all, r.send(r.owner, "batch", "shared", 2000, 5))
		}
		r.send(r.owner, "owner", "shared", 2000, 5).wait(t) // it has less than its share
		for i, p := range all {
			if <-p.done; (p.status == http.StatusTooManyRequests) != (i >= 8) {
				t.Errorf("request %d: status %d", i, p.status)
			}
		}
	})
}

// The owner sees free slots first, but must not keep them from another entry node.
func TestEntryNodesShareBusyReplicas(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 1 --queue 32")
		r.measureBoth()
		var backlog []*pending
		for range 40 {
			backlog = append(backlog, r.send(r.owner, "batch", "shared", 100, 100))
		}
		time.Sleep(time.Second)
		if p := r.send(r.peer, "batch", "shared", 100, 100).wait(t); p.ttft > 7*time.Second {
			t.Errorf("after %v: %s", p.ttft, p.reason)
		}
		for _, p := range backlog {
			p.wait(t)
		}
	})
}

// shareOfA sends requests one after another, and counts those of the last 20 that server a answers.
func (r *replicaHouse) shareOfA(entry *household.Machine, requests int, pause time.Duration) (count int) {
	for i := range requests {
		p := r.send(entry, "batch", "shared", 400, 4).wait(r.t)
		if i >= requests-20 && strings.HasPrefix(p.node, "a@") {
			count++
		}
		time.Sleep(pause)
	}
	return count
}

func TestLoadOfAnUpstreamIsNotPrefill(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "")
		rate := func() float64 { return r.owner.Status(t.Context()).(node.Status).Upstreams[0].Models[0].PrefillRate }
		r.a.Change(func(s *household.UpstreamSpec) { s.PrefillRate, s.LoadTime = 5000, 20*time.Second })
		r.send(r.owner, "batch", "a/m", 400, 4).wait(t)
		if rate() != 0 {
			t.Errorf("after a cold start, the status shows %g tokens/s", rate())
		}
		r.send(r.owner, "batch", "b/m", 400, 4).wait(t)
		if got := r.shareOfA(r.owner, 22, 0); got != 20 {
			t.Errorf("the fast server got %d of 20 requests", got)
		}
		time.Sleep(time.Hour)
		r.a.Change(func(s *household.UpstreamSpec) { s.LoadTime = 20 * time.Second })
		r.send(r.owner, "batch", "shared", 400, 4).wait(t)
		if rate() < 4000 {
			t.Errorf("after another load, the status shows %g tokens/s", rate())
		}
	})
}

func TestSlowUpstreamIsMeasuredAgain(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "")
		r.a.Change(func(s *household.UpstreamSpec) { s.PrefillRate, s.TokenTime = 100, 200*time.Millisecond })
		r.measureBoth()
		if got := r.shareOfA(r.peer, 100, 5*time.Second); got != 0 {
			t.Errorf("the slow server got %d of 20 requests", got)
		}
		probes := slices.DeleteFunc(r.a.Received(), func(prompt string) bool { return strings.HasPrefix(prompt, "#") })
		if len(probes) < 2 || len(probes) > 8 {
			t.Errorf("%d requests probed it in ten minutes", len(probes))
		}
		r.a.Change(func(s *household.UpstreamSpec) { s.PrefillRate, s.TokenTime = 5000, 4*time.Millisecond })
		if got := r.shareOfA(r.peer, 100, 5*time.Second); got != 20 {
			t.Errorf("the server has recovered, and got %d of 20 requests", got)
		}
	})
}

func TestHeldRequestsFinishWhenTheirNodeDrains(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r := startReplicas(t, h, "--parallel 1")
		r.measureBoth()
		var all []*pending
		for _, entry := range []*household.Machine{r.owner, r.peer} {
			for range 4 {
				all = append(all, r.send(entry, "batch", "shared", 100, 100))
			}
		}
		if status, data := r.owner.PostAs("key-of-the-owner-1", "/admin/cluster/drain", `{"on":true}`); status != 200 {
			t.Fatal(status, data)
		}
		for _, p := range all {
			p.wait(t)
		}
	})
}
