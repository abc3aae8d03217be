package node_test

import (
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

const (
	followUp = "Now weigh them."
	// followUpMost is the follow-up's own tokens, from its header to the generation prompt, plus two blocks.
	followUpMost = len("#user\n"+followUp+"#\n#assistant\n") + 2*64

	backgroundRuns   = "tandem_background_prefills_total"
	backgroundTokens = "tandem_background_prefill_tokens_total"
)

var finalAnswer = strings.Repeat("There are two crates. ", 12)

// agentModel reasons and answers at the end of a tool loop. Its other responses depend on every KV row.
func agentModel(hybrid bool) enginetest.Options {
	o := enginetest.Options{ChatTemplate: nodetest.DropsReasoning, Script: func(prompt string) (string, bool) {
		return "<think>That was all.</think>" + finalAnswer, !strings.Contains(prompt, followUp)
	}}
	if hybrid {
		o.Recurrent, o.StateBytes = true, 4096
	}
	return o
}

func agentContext(c *node.Config) { c.Context = 4096 }

func untilNoTurns(n testNode) {
	n.Until("no conversation is pending", func(node.Status) bool { return n.PendingTurns() == 0 })
}

func askFollowUp(n *nodetest.Node, key, returned string) nodetest.Turn {
	return n.Chat(key, nodetest.ToolLoop().Add("assistant", returned).Add("user", followUp).Body("tiny", `,"max_tokens":20`))
}

func TestNextTurnIsPrefilled(t *testing.T) {
	t.Parallel()
	for name, hybrid := range map[string]bool{"dense": false, "hybrid": true} {
		for client, returned := range map[string]string{"returned": finalAnswer, "replaced": "Two."} {
			t.Run(name+"/"+client, func(t *testing.T) {
				t.Parallel()
				off := nodetest.Start(t, agentModel(hybrid), func(c *node.Config) { c.BackgroundPrefill, c.Context = "off", 4096 })
				off.Chat("", nodetest.ToolLoop().Body("tiny", ""))
				if off.PendingTurns() > 0 {
					t.Error("the flag does not turn it off")
				}
				want := askFollowUp(off, "", returned)

				n := nodetest.Start(t, agentModel(hybrid), agentContext)
				last := n.Chat("", nodetest.ToolLoop().Body("tiny", ""))
				untilNoTurns(n)
				if computed, served := n.Metric("tandem_prompt_tokens_computed_total"), n.Metric("tandem_engine_requests_served_total"); computed != last.Prompt || served != 1 {
					t.Errorf("%d tokens and %d requests are counted, want %d and 1", computed, served, last.Prompt)
				}
				most := followUpMost
				if returned != finalAnswer {
					most += len(returned)
				}
				got := askFollowUp(n, "", returned)
				if got.Content != want.Content || got.Prefilled > most || want.Prefilled < 800 || n.Metric(backgroundTokens) < 800 {
					t.Errorf("%+v after %d tokens in the background; without that %+v", got, n.Metric(backgroundTokens), want)
				}
				n.AtRest()
			})
		}
	}
}

func TestNoBackgroundPrefillWithoutNeed(t *testing.T) {
	t.Parallel()
	loop := nodetest.ToolLoop()
	for name, c := range map[string]struct{ template, response, more string }{
		"the next prompt extends this one": {"", finalAnswer, ""},
		"a tool call":                      {nodetest.DropsReasoning, `<tool_call>` + "\n" + `{"name": "look", "arguments": {}}` + "\n</tool_call>", `,"tools":[{"type":"function","function":{"name":"look"}}]`},
		"several choices":                  {nodetest.DropsReasoning, finalAnswer, `,"n":2`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := says(c.response)
			o.ChatTemplate = c.template
			n := nodetest.Start(t, o, agentContext)
			n.Chat("", loop.Body("tiny", c.more))
			if untilNoTurns(n); n.Metric(backgroundRuns) > 0 {
				t.Errorf("%d tokens were prefilled", n.Metric(backgroundTokens))
			}
		})
	}
}

func TestBackgroundPrefillKeepsTenantAndDiskOptOut(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, agentModel(false), func(c *node.Config) {
		agentContext(c)
		c.APIKeys, c.KVDisk, c.KVTouches = []string{"a:nodisk=key-of-tenant-a", "b=key-of-tenant-b"}, 64<<20, 1
	})
	secret := nodetest.ToolLoop().Add("tool", strings.Repeat("s", 200))
	secret[len(secret)-1] = strings.Replace(secret[len(secret)-1], "{", `{"tool_call_id":"c1",`, 1)
	n.Chat("key-of-tenant-a", secret.Body("tiny", ""))
	untilNoTurns(n)
	if other := askFollowUp(n, "key-of-tenant-b", finalAnswer); other.Prefilled != other.Prompt {
		t.Errorf("another tenant: %+v", other)
	}
	if own := n.Chat("key-of-tenant-a", secret.Add("assistant", finalAnswer).Add("user", followUp).Body("tiny", `,"max_tokens":1`)); own.Prefilled > followUpMost {
		t.Errorf("the same tenant: %+v", own)
	}
	if n.Close(); storesRunOf(t, filepath.Join(n.Dir, "data"), "s") {
		t.Error("the conversation is on disk")
	}
}

// A request for another model interrupts the prefill after its current step, and no token is computed twice.
func TestBackgroundPrefillYieldsAndResumes(t *testing.T) {
	t.Parallel()
	var armed atomic.Bool
	var computed atomic.Int64
	inStep, proceed := make(chan int), make(chan struct{})
	o := agentModel(true)
	o.Batch, o.FailDecode = 128, func(_ int, b *engine.Batch) error {
		if b.Len() > 1 && b.Pos[0] < 128 && computed.Load() > 1000 && armed.CompareAndSwap(true, false) { // the conversation starts over
			inStep <- b.Len()
			<-proceed
		}
		computed.Add(int64(b.Len()))
		return nil
	}
	n := nodetest.Start(t, o, func(c *node.Config) {
		withoutSelfBench(c)
		agentContext(c)
		addModel(t, c, "other", gguftest.Qwen3().Writer())
	})
	open := sync.OnceFunc(func() { close(proceed) })
	defer open()
	armed.Store(true)
	n.Chat("", nodetest.ToolLoop().Body("tiny", ""))
	step := <-inStep
	release := holdEngine(t, n, "other")
	open()
	n.Until("it has yielded", func(node.Status) bool { return n.Metric(backgroundRuns) > 0 })
	if got := n.Metric(backgroundTokens); got != step || n.Metric(backgroundRuns+`{model="tiny",outcome="yielded"}`) != 1 {
		t.Errorf("it yielded after %d tokens, want %d", got, step)
	}
	release()
	untilNoTurns(n)
	if got := askFollowUp(n, "", finalAnswer); got.Prefilled > followUpMost || n.Metric(backgroundTokens) != got.Prompt-got.Prefilled {
		t.Errorf("%+v after %d tokens in the background", got, n.Metric(backgroundTokens))
	}
}

// The node that answered lacks the capability, as one of 0.2.0 does, so another one prefills.
func TestAnIdleNodeStandsIn(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		capable := tinySpec(h, agentModel(false), "")
		nodes := startMachines(h, tinySpec(h, agentModel(false), "--background-prefill off"), capable, capable)
		entry, incapable, spare := nodes[1], nodes[0], nodes[2]
		drain(t, entry, incapable, spare)
		drain(t, spare, entry, incapable)
		entry.Chat("", nodetest.ToolLoop().Body("tiny", ""))
		if status, _, data := spare.Post("/admin/cluster/drain", `{"on":false}`); status != 200 {
			t.Fatal(status, data)
		}
		untilNoTurns(entry)
		if spare.Metric(backgroundTokens) < 800 || incapable.Metric(backgroundRuns)+entry.Metric(backgroundRuns) > 0 {
			t.Errorf("the idle node prefilled %d tokens, or another one ran", spare.Metric(backgroundTokens))
		}
	})
}

func TestTraceSaysWhereAPromptDiverged(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, agentModel(false), agentContext)
	events := watch(t, n)
	n.Chat("", nodetest.ToolLoop().Body("tiny", ""))
	n.Chat("", nodetest.ToolLoop().Body("tiny", `,"tools":[{"type":"function","function":{"name":"look"}}]`))
	events.until("the miss", func(e told) bool { return e.Kind == "prefix_missed" })
	var all []*node.RequestTimeline
	n.Until("both are recorded", func(node.Status) bool {
		all = kvGet[node.RecentRequests](t, n, "/admin/requests").Requests
		return len(all) == 2
	})
	if misses := all[0].Miss + all[1].Miss; strings.Count(misses, "diverged from the previous one in the tools; 1 of") != 1 {
		t.Errorf("explanations: %q", misses)
	}
}
