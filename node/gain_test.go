package node_test

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/need"
	"tandem/internal/platform"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// chatAtOnce has two people chat at a node, and returns how long they waited in all.
func chatAtOnce(t *testing.T, m *household.Machine, day string) (seconds float64) {
	var people sync.WaitGroup
	var waited [2]time.Duration
	for person := range waited {
		people.Go(func() {
			time.Sleep(time.Duration(person) * time.Second)
			for turn := range 5 {
				began := time.Now()
				body := fmt.Sprintf(`{"prompt": "%d %d %s", "max_tokens": 300, "ignore_eos": true}`, person, turn, day)
				if status, _, text := m.Post("/v1/completions", body); status != http.StatusOK {
					t.Errorf("%d %s", status, text)
				}
				waited[person] += time.Since(began)
			}
		})
	}
	people.Wait()
	return (waited[0] + waited[1]).Seconds()
}

func usageAt(t *testing.T, m *household.Machine) (report node.UsageReport, byName map[string]int) {
	t.Helper()
	if _, body := m.Get("/admin/usage"); json.Unmarshal([]byte(body), &report) != nil {
		t.Fatal(body)
	}
	byName = map[string]int{}
	for i, g := range report.Nodes {
		byName[g.Name] = i
	}
	return report, byName
}

func TestAMachinesGainIsWhatADayWithoutItCosts(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := household.Spec{Flags: "--parallel 1 --planner off --model " + h.Tiny}
		desk := h.Start(spec)
		time.Sleep(time.Minute) // it measures itself
		without := chatAtOnce(t, desk, "without")
		attic := h.Start(spec)
		h.Start(household.Spec{Flags: "--planner off --model tandem-tiny"})
		h.Settle()
		time.Sleep(time.Minute)
		measured := without - chatAtOnce(t, desk, "with")

		report, at := usageAt(t, attic)
		if stated := report.Nodes[at["n2"]].GainSeconds; measured < 20 || math.Abs(stated/measured-1) > 0.25 {
			t.Errorf("the gain of n2 is stated as %.1f s, and measured as %.1f s: %+v", stated, measured, report.Nodes)
		}
		if idle := report.Nodes[at["n3"]]; idle.GainSeconds != 0 || idle.FailedWithout != 0 {
			t.Errorf("a machine that served nothing has the gain %+v", idle)
		}
		stated := report.Nodes[at["n2"]].GainSeconds

		desk.Restart()
		h.Settle()
		var recent node.RecentRequests
		if _, body := desk.Get("/admin/requests"); json.Unmarshal([]byte(body), &recent) != nil || len(recent.Requests) != 20 {
			t.Errorf("%d of 20 requests have survived the restart", len(recent.Requests))
		}
		for _, m := range h.Machines() {
			if m != attic {
				m.Post("/admin/cluster/pause", "{}")
			}
		}
		time.Sleep(5 * time.Second)
		desk.Post("/v1/completions", `{"model": "tiny", "prompt": "alone", "max_tokens": 5}`)
		report, at = usageAt(t, desk)
		if g := report.Nodes[at["n2"]]; math.Abs(g.GainSeconds-stated) > 1 || !strings.HasSuffix(g.Verdict, "and 1 request would have failed.") {
			t.Errorf("after a restart, and a request that only n2 could serve: %.1f s, %s", g.GainSeconds, g.Verdict)
		}
	})
}

// Each machine has free slots, but rows for only one of the two conversations.
func TestTheGainCountsAFullPool(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		model := gguftest.Llama()
		model.Layers = 8
		model.KVHeads = 4
		model.HeadDim = 128
		model.Context = 2048
		spec := household.Spec{Flags: "--ctx 2048 --memory-limit 100MiB --planner off --model " + h.WriteModel("m", model.Bytes())}
		desk := h.Start(spec)
		if o := desk.Loads()[0].Options; platform.Overcommits() && (o.KVPool != 2048 || o.Sequences < 2) {
			t.Fatalf("%d slots in a pool of %d", o.Sequences, o.KVPool)
		}
		time.Sleep(time.Minute) // it measures itself
		without := chatAtOnce(t, desk, strings.Repeat("a", 1100))
		h.Start(spec)
		h.Settle()
		time.Sleep(time.Minute)
		measured := without - chatAtOnce(t, desk, strings.Repeat("b", 1100))
		report, at := usageAt(t, desk)
		stated := report.Nodes[at["n2"]].GainSeconds
		t.Logf("the gain of n2 is stated as %.1f s, and measured as %.1f s", stated, measured)
		if measured < 20 || math.Abs(stated/measured-1) > 0.25 {
			t.Error("they should be within a quarter of each other")
		}
	})
}

// Two homes differ only in their link, and get the same prompts. The KV is small, so that the test moves few
// bytes, and the slow link is slower by as much.
func TestALinksGainIsWhatAFasterOneSaves(t *testing.T) {
	need.Slow(t)
	const prompts = 3
	fast := memnet.Link{BitsPerSecond: 10e9, Latency: household.Gigabit.Latency}
	reader := enginetest.Options{KVLayers: 128, StepTime: time.Millisecond, TokenTime: 100 * time.Microsecond}
	writer := enginetest.Options{KVLayers: 128, StepTime: time.Millisecond, TokenTime: time.Millisecond}
	equal := writer
	equal.Layers = 8
	for name, c := range map[string]struct {
		desk, attic enginetest.Options
		bits        float64
		role        string // attic's
	}{
		"local becomes remote":  {writer, reader, 20e6, "--role prefill"},
		"remote becomes faster": {writer, reader, 60e6, "--role prefill"},
		"local becomes shared":  {equal, equal, 10e6, ""},
	} {
		day := func(t *testing.T, link memnet.Link) (waited float64, report node.UsageReport) {
			household.Run(t, func(t *testing.T, h *household.House) {
				specs := []household.Spec{tinySpec(h, c.desk, "--ctx 4096"), tinySpec(h, c.attic, "--ctx 4096 "+c.role)}
				specs[0].Link = link
				specs[1].Link = link
				nodes := startMachines(h, specs...)
				for i := range prompts {
					time.Sleep(time.Minute)
					began := time.Now()
					_, head := ask(t, nodes[i%2], chat(sharedDocument(i), `,"max_tokens":8`), 200)
					waited += time.Since(began).Seconds()
					t.Log(time.Since(began), head.Get("X-Tandem-Reason"))
				}
				nodes[0].Restart() // the figure is stored
				h.Settle()
				report, _ = usageAt(t, nodes[1])
			})
			return waited, report
		}
		t.Run(name, func(t *testing.T) {
			slowly, report := day(t, memnet.Link{BitsPerSecond: c.bits, Latency: fast.Latency})
			quickly, upgraded := day(t, fast)
			if len(report.FasterLinks) != 1 || len(upgraded.FasterLinks) != 0 {
				t.Fatalf("on the slow link: %+v; on the fast one: %+v", report.FasterLinks, upgraded.FasterLinks)
			}
			stated, measured := report.FasterLinks[0], slowly-quickly
			t.Logf("measured: %.1f s. %s", measured, report.Summary)
			if stated.Requests != prompts || math.Abs(stated.Seconds/measured-1) > 0.25 || !strings.Contains(fmt.Sprint(report.Summary), "link between n1 and n2") {
				t.Errorf("stated: %+v; want it within a quarter", stated)
			}
		})
	}
}
