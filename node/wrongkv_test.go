package node_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

const (
	checkedFlags = " --self-bench off --planner off --ctx 4096 "
	checkTime    = 20 * time.Second // more than any spot check here takes
)

// kindsOfKV are the ways in which a model's prefixes are cached.
var kindsOfKV = map[string]enginetest.Options{
	"rows":   {},
	"hybrid": {Recurrent: true, StateBytes: 64},
	"whole":  {Whole: engine.WholeStates{Bytes: 8, TokenBytes: 16}},
}

func checkedSpec(h *household.House, o enginetest.Options, flags string) household.Spec {
	return household.Spec{Flags: "--model " + h.Tiny + checkedFlags + flags, Engine: o}
}

// fragileChat has a system prompt that Machine.Miscompute spoils.
func fragileChat(question int, more string) string {
	system := string(enginetest.Fragile) + strings.Repeat("You run a house. ", 40)
	return fmt.Sprintf(`{"messages":[{"role":"system","content":%q},{"role":"user","content":"%d?"}],"temperature":0,"max_tokens":4%s}`, system, question, more)
}

// wantChat checks a response, and leaves the nodes time for spot checks.
func wantChat(t *testing.T, m *household.Machine, body string, garbage, cached bool) {
	t.Helper()
	a, _ := ask(t, m, body, 200)
	if text := a.Choices[0].Message.Content; strings.Contains(text, "#") != garbage || (a.Usage.Details.Cached >= 64) != cached {
		t.Fatalf("%q with %d cached tokens; want garbage: %v, cached: %v", text, a.Usage.Details.Cached, garbage, cached)
	}
	elapse(checkTime)
}

func spoilPrefix(t *testing.T, entry, faulty *household.Machine) {
	t.Helper()
	defer faulty.Miscompute()()
	wantChat(t, entry, fragileChat(0, ""), true, false)
}

func warnsOf(m *household.Machine, code string) bool {
	for _, w := range layoutStatus(m.Node).Warnings {
		if w.Code == code {
			return true
		}
	}
	return false
}

func checksOf(t *testing.T, m *household.Machine) node.KVChecks {
	return kvGet[node.KVState](t, m, "/admin/kv").Checks
}

func TestWrongKVIsDroppedAfterARestart(t *testing.T) {
	for kind, o := range kindsOfKV {
		t.Run(kind, func(t *testing.T) {
			household.RunAlways(t, func(t *testing.T, h *household.House) {
				m := h.Start(checkedSpec(h, o, ""))
				spoilPrefix(t, m, m)
				first := kvGet[node.KVPrefixes](t, m, "/admin/kv/prefixes").Prefixes[0]
				kvPost[any](t, m, "/admin/kv/pin", fmt.Sprintf(`{"id":%q}`, first.ID), 200)
				m.Restart()
				wantChat(t, m, fragileChat(1, ""), true, true)
				if !warnsOf(m, "kv_wrong") {
					t.Errorf("no warning after %+v", checksOf(t, m))
				}
				wantChat(t, m, fragileChat(1, ""), false, false)
				m.Restart()
				for range 2 { // only the first restore is checked
					wantChat(t, m, fragileChat(2, ""), false, true)
					kvPost[any](t, m, "/api/generate", `{"model":"`+nodetest.Model+`","keep_alive":0}`, 200)
				}
				if c := checksOf(t, m); c.Done != 1 || c.Different != 0 || warnsOf(m, "kv_wrong") {
					t.Errorf("checks of sound KV: %+v", c)
				}
			})
		})
	}
}

func TestPausesShorterThanACheckStillFindWrongKV(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		m := h.Start(checkedSpec(h, enginetest.Options{TokenTime: 20 * time.Millisecond}, "--background-prefill off"))
		spoilPrefix(t, m, m)
		m.Restart()
		for question := range 6 {
			ask(t, m, fragileChat(1+question, ""), 200)
			elapse(6 * time.Second) // half of the prefill
		}
		if !warnsOf(m, "kv_wrong") {
			t.Errorf("no warning after %+v", checksOf(t, m))
		}
	})
}

func TestWrongKVIsDroppedFromPeers(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		maker := h.Start(checkedSpec(h, enginetest.Options{}, ""))
		spoilPrefix(t, maker, maker)
		peer := h.Start(checkedSpec(h, enginetest.Options{}, ""))
		h.Settle()
		kvPost[any](t, maker, "/admin/cluster/role", `{"role":"prefill"}`, 200)
		elapse(checkTime)
		wantChat(t, peer, fragileChat(1, ""), true, true)
		for _, m := range h.Machines() {
			if kv := layoutStatus(m.Node).KV; kv.RAM.Blocks+kv.Disk.Blocks > 0 || !warnsOf(m, "kv_wrong") {
				t.Errorf("%s has no warning, or still has blocks: %+v", m.Name, kv)
			}
		}
		peer.Shutdown()
		kvPost[any](t, maker, "/admin/cluster/role", `{"role":"hybrid"}`, 200)
		elapse(checkTime)
		wantChat(t, maker, fragileChat(2, ""), false, false)
	})
}

func TestWrongKVIsDroppedFromStages(t *testing.T) {
	for _, kind := range []string{"rows", "hybrid"} {
		t.Run(kind, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				model := gguftest.Llama()
				model.Layers = 4
				stage := h.Start(checkedSpec(h, kindsOfKV[kind], ""))
				head := h.Add(household.Spec{Flags: "--stages 2 --model " + h.WriteModel("split", model.Bytes()) + checkedFlags, Engine: kindsOfKV[kind]})
				head.Start()
				elapse(time.Minute)
				spoilPrefix(t, head, stage)
				for _, garbage := range []bool{true, false} {
					stage.Restart()
					elapse(time.Minute)
					wantChat(t, head, fragileChat(1, ""), garbage, true)
					wantChat(t, head, fragileChat(2, ""), false, !garbage)
				}
				if c := checksOf(t, head); c.Done != 2 || c.Wrong != 1 {
					t.Errorf("checks: %+v", c)
				}
			})
		})
	}
}

func TestAFaultyCheckerCostsOnlyHits(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		m := h.Start(checkedSpec(h, enginetest.Options{}, "--parallel 1"))
		wantChat(t, m, fragileChat(0, ""), false, false)
		m.Restart()
		mend := m.Miscompute()
		wantChat(t, m, fragileChat(1, ""), false, true)
		mend()
		wantChat(t, m, fragileChat(2, ""), false, false)
	})
}

// The steps are those of "The answers are garbage" in the manual.
func TestTheOwnerCanCureWrongKV(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		m := h.Start(checkedSpec(h, enginetest.Options{}, ""))
		spoilPrefix(t, m, m)
		wantChat(t, m, fragileChat(1, `,"cache_prompt":true`), true, true)
		wantChat(t, m, fragileChat(1, `,"cache_prompt":false`), false, false)
		kvPost[any](t, m, "/admin/kv/evict", `{"all":true}`, 200)
		wantChat(t, m, fragileChat(0, ""), false, false)
	})
}

func TestLogitsThatAreNotFinite(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		var m *household.Machine
		var stuck atomic.Bool
		m = h.Start(checkedSpec(h, enginetest.Options{FailSample: func(prompt []engine.Token, _ int) error {
			if slices.Contains(prompt, '!') || stuck.Load() && len(m.Loads()) == 1 {
				return engine.ErrNotFinite
			}
			return nil
		}}, ""))
		fails := func(body string) {
			t.Helper()
			if status, _, data := m.Post("/v1/chat/completions", body); status != 500 || !strings.Contains(data, `"not_finite"`) {
				t.Fatalf("%d %s", status, data)
			}
			elapse(checkTime)
		}
		wantChat(t, m, essay(300, ""), false, false)
		before := layoutStatus(m.Node).KV
		for range 5 {
			fails(essay(2000, "!"))
		}
		if s := layoutStatus(m.Node); s.KV.RAM.Blocks != before.RAM.Blocks || s.KV.Disk.Blocks != before.Disk.Blocks || s.Engine.Crashes > 0 {
			t.Errorf("one bad prompt leaves %d crashes and %+v, after %+v", s.Engine.Crashes, s.KV, before)
		}
		wantChat(t, m, essay(300, "?"), false, true)

		stuck.Store(true)
		fails(essay(10, "a"))
		fails(essay(10, "b"))
		wantChat(t, m, essay(10, "c"), false, false)
		if len(m.Loads()) != 2 || !warnsOf(m, "engine") {
			t.Errorf("%d loads, warnings: %v", len(m.Loads()), layoutStatus(m.Node).Warnings)
		}
	})
}

// checkCosts are the times of a machine that restores a prefix after a restart.
type checkCosts struct{ first, next, untilAsleep time.Duration }

// costsOfChecks sends a second request after a pause.
func costsOfChecks(t *testing.T, flags string, pause time.Duration, wantChecks int64) (c checkCosts) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Start(household.Spec{Flags: checkedFlags})
		m := h.Start(checkedSpec(h, enginetest.Options{}, "--sleep-after 1m "+flags))
		h.Settle()
		ttft := func(tokens int) time.Duration {
			began := time.Now()
			mustComplete(t, m, promptOf(nodetest.Model, 0, tokens, 1))
			return time.Since(began)
		}
		ttft(1000)
		m.Restart()
		began := time.Now()
		c.first = ttft(1000)
		elapse(pause)
		c.next = ttft(1010)
		elapse(checkTime)
		if got := checksOf(t, m); got.Done != wantChecks || len(m.Loads()) != 2 {
			t.Errorf("%s: %d loads, checks: %+v", flags, len(m.Loads()), got)
		}
		for !m.Asleep() && time.Since(began) < 5*time.Minute {
			elapse(100 * time.Millisecond)
		}
		if c.untilAsleep = time.Since(began); !m.Asleep() {
			t.Error("the machine stays awake")
		}
	})
	return c
}

func TestSpotChecksDelayNeitherRequestsNorSleep(t *testing.T) {
	const oneStep = 30 * time.Millisecond
	const gossip = 2 * time.Second // announcing sleep takes a random time
	for name, c := range map[string]struct {
		flags        string
		pause, added time.Duration
	}{
		"after a check in the only slot": {"--parallel 1", checkTime, 0},
		"during a check":                 {"--parallel 2", 2 * time.Second, oneStep},
	} {
		t.Run(name, func(t *testing.T) {
			on, off := costsOfChecks(t, c.flags, c.pause, 1), costsOfChecks(t, c.flags+" --kv-check -1", c.pause, 0)
			t.Logf("first TTFT %v (%v without checks), next %v (%v), asleep after %v (%v)", on.first, off.first, on.next, off.next, on.untilAsleep, off.untilAsleep)
			if on.first > off.first || on.next > off.next+c.added || on.untilAsleep > off.untilAsleep+gossip {
				t.Error("the check has cost time")
			}
		})
	}
}
