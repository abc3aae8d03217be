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

// wantChatOn is wantChat on that very node, which shares its prefill with the node of an id, if there is one.
func wantChatOn(t *testing.T, m *household.Machine, helperID, body string, garbage bool) (cached int) {
	t.Helper()
	a := kvPost[answer](t, m, "/admin/bench/shared?helper="+helperID, body, 200)
	if text := a.Choices[0].Message.Content; strings.Contains(text, "#") != garbage {
		t.Fatalf("%q with %d cached tokens; want garbage: %v", text, a.Usage.Details.Cached, garbage)
	}
	elapse(checkTime)
	return a.Usage.Details.Cached
}

func TestAHelpersKVIsCheckedInAShortPause(t *testing.T) {
	for slots, checked := range map[string]bool{"4": true, "1": false} {
		household.Run(t, func(t *testing.T, h *household.House) {
			nodes := h.StartCluster(2, checkedSpec(h, enginetest.Options{Layers: 8, StepTime: time.Millisecond, TokenTime: time.Millisecond}, "--batch 64 --parallel "+slots))
			desk, helper := nodes[0], nodes[1]
			for _, m := range nodes { // each measures its speed
				wantChatOn(t, m, "none", chat(strings.Repeat(m.Name+" warms up. ", 50), `,"max_tokens":4`), false)
			}
			defer helper.Miscompute()()
			kvPost[answer](t, desk, "/admin/bench/shared?helper="+helper.ID(), fragileChat(0, ""), 200)
			elapse(time.Second)
			if warnsOf(desk, "kv_wrong") != checked {
				t.Errorf("with %s slots, after a second: %+v", slots, checksOf(t, desk))
			}
			elapse(checkTime)
			if !warnsOf(desk, "kv_wrong") {
				t.Errorf("with %s slots, no warning after %+v", slots, checksOf(t, desk))
			}
		})
	}
}

// The maker cannot check at once, because it has no model loaded when the alarm comes.
func TestAnAlarmWithholdsUncheckedKV(t *testing.T) {
	for _, wrong := range []bool{true, false} {
		household.Run(t, func(t *testing.T, h *household.House) {
			spec := checkedSpec(h, enginetest.Options{}, "")
			maker, finder := h.Start(spec), h.Start(spec)
			h.Settle()
			faulty := map[bool]*household.Machine{true: maker, false: finder}[wrong]
			mend := faulty.Miscompute()
			wantChatOn(t, maker, "none", fragileChat(0, ""), wrong)
			maker.Restart()
			kvPost[any](t, maker, "/admin/models/load", `{"model":"`+nodetest.Model+`","loaded":false}`, 200)
			elapse(time.Minute)
			id := kvGet[node.KVPrefixes](t, maker, "/admin/kv/prefixes").Prefixes[0].ID
			kvPost[any](t, finder, "/admin/kv/fetch", fmt.Sprintf(`{"from":%q,"id":%q}`, maker.ID(), id), 200)
			elapse(checkTime)
			wantChatOn(t, finder, "none", fragileChat(1, ""), wrong)
			mend()
			if kv := layoutStatus(maker.Node).KV; !warnsOf(finder, "kv_wrong") || kv.Disk.Blocks == 0 || checksOf(t, maker).Done > 0 {
				t.Fatalf("the finder's checks are %+v, and the maker has %+v", checksOf(t, finder), kv)
			}
			if cached := wantChatOn(t, maker, "none", fragileChat(2, ""), false); cached > 0 {
				t.Errorf("the maker has restored %d tokens before their check", cached)
			}
			kvPost[any](t, maker, "/admin/models/load", `{"model":"`+nodetest.Model+`","loaded":false}`, 200)
			cached := wantChatOn(t, maker, "none", fragileChat(3, ""), false)
			if c := checksOf(t, maker); c.Done != 1 || (c.Wrong > 0) != wrong || (cached == 0) != wrong {
				t.Errorf("wrong: %v; the maker restores %d tokens after the checks %+v", wrong, cached, c)
			}
		})
	}
}

// The maker repeats its error, so its own check passes and its copy stays.
func TestARejectedPrefixIsNotFetchedAgain(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		maker := h.Start(checkedSpec(h, enginetest.Options{}, "--role prefill"))
		peer := h.Start(checkedSpec(h, enginetest.Options{}, "--disagg always"))
		h.Settle()
		defer maker.Miscompute()()
		wantChat(t, peer, fragileChat(0, ""), true, false)
		if c := checksOf(t, maker); c.Done != 1 || c.Wrong != 0 {
			t.Errorf("the maker's checks are %+v", c)
		}
		wantChat(t, peer, fragileChat(0, ""), false, false)
	})
}

func TestAHelpersKVIsChecked(t *testing.T) {
	for _, hybrid := range []bool{false, true} {
		household.Run(t, func(t *testing.T, h *household.House) {
			spec := tinySpec(h, sharingEngine(hybrid), " --ctx 4096")
			nodes := startMachines(h, spec, spec)
			owner, helper := nodes[0], nodes[1]
			elapse(time.Minute)
			wantChatOn(t, owner, helper.ID(), chat(sharedDocument(1), `,"max_tokens":4`), false)
			mend := helper.Miscompute()
			body := chat(sharedDocument(1)+string(enginetest.Fragile)+sharedDocument(2)[:1000], `,"max_tokens":4`)
			wantChatOn(t, owner, helper.ID(), body, true)
			mend()
			if cached := wantChatOn(t, owner, "none", body, false); cached < 2048 {
				t.Errorf("only %d tokens of the sound document are left", cached)
			}
			if c := checksOf(t, owner); c.Done < 2 || c.Wrong != 1 {
				t.Errorf("hybrid: %v; checks: %+v", hybrid, c)
			}
		})
	}
}

func TestAnUnconfirmedAlarmDropsNothing(t *testing.T) {
	for kind, o := range kindsOfKV {
		household.Run(t, func(t *testing.T, h *household.House) {
			m := h.Start(checkedSpec(h, o, ""))
			wantChat(t, m, fragileChat(0, ""), false, false)
			m.Restart()
			m.MiscomputeOnce()
			for question := range 2 {
				wantChat(t, m, fragileChat(1+question, ""), false, true)
			}
			if c := checksOf(t, m); c.Done != 1 || c.FalseAlarms != 1 || c.Different != 0 || warnsOf(m, "kv_wrong") {
				t.Errorf("%s: checks: %+v", kind, c)
			}
		})
	}
}

func TestChecksOfALongPrefixCostATenthOfItsPrefill(t *testing.T) {
	const tokens = 8000
	household.Run(t, func(t *testing.T, h *household.House) {
		var computed atomic.Int64
		m := h.Start(checkedSpec(h, enginetest.Options{BatchTime: func(b *engine.Batch) time.Duration {
			computed.Add(int64(b.Len()))
			return 0
		}}, "--ctx 8192"))
		mustComplete(t, m, promptOf(nodetest.Model, 0, tokens, 1))
		m.Restart()
		var checking int64
		for range 3 {
			mustComplete(t, m, promptOf(nodetest.Model, 0, tokens, 1))
			before := computed.Load()
			elapse(checkTime)
			checking += computed.Load() - before
			kvPost[any](t, m, "/api/generate", `{"model":"`+nodetest.Model+`","keep_alive":0}`, 200)
		}
		t.Logf("checks have computed %d tokens", checking)
		if c := checksOf(t, m); c.Done != 1 || checking < 256 || checking > tokens/10 {
			t.Errorf("checks: %+v", c)
		}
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
