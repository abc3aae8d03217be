package smoke

import (
	"crypto/rand"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/cpu"
)

const (
	model       = "tandem-tiny"
	blockTokens = 64

	// The model was trained on this question, so rounding does not change the answer.
	question = "Why is it called tandem?"
	answer   = "bicycle"

	generatedTokens = "tandem_generated_tokens_total"
	prefilledTokens = "tandem_prompt_tokens_computed_total"
)

var (
	secret   = rand.Text()
	ownerKey = rand.Text()
	// coldKey belongs to another tenant, so its requests share no KV with the owner's.
	coldKey = rand.Text()
)

// flags, together with fixed roles, leave no placement to measured speeds and allow no background work.
//
// No flag forces a restore, but an engine always accepts its first one. So each process gets only
// one request that must restore KV.
func flags(more ...string) []string {
	return append([]string{
		"--secret=" + secret,
		"--api-key=owner=" + ownerKey,
		"--api-key=cold=" + coldKey,
		"--model=" + model,
		"--engine=embedded",
		"--gpu-layers=0",
		"--threads=1",
		"--ctx=2048",
		"--block=" + strconv.Itoa(blockTokens),
		"--kv-ram=32MiB",
		"--kv-disk=64MiB",
		"--disagg=always",
		"--planner=off",
		"--self-bench=off",
		"--background-prefill=off",
		"--speculate=off",
	}, more...)
}

// TestSmoke takes two nodes through all steps, and stops at the first failure, since the steps share
// the processes. -run can select any step.
func TestSmoke(t *testing.T) {
	program := binary(t)
	a := newNode(t, program, "a")
	b := newNode(t, program, "b")

	a.start(t, flags("--role=decode")...)
	short := newSample(t, a, chatRequest(question, 16))
	first := newSample(t, a, chatRequest(document("first"), 48))
	second := newSample(t, a, chatRequest(document("second"), 48))
	long := newSample(t, a, longRequest())
	b.start(t, flags("--role=prefill", a.joinFlag(t))...)

	step := func(name string, run func(*testing.T)) {
		if !t.Run(name, run) {
			t.FailNow()
		}
	}
	step("join", func(t *testing.T) { awaitCluster(t, a, b) })
	step("keys", func(t *testing.T) { testKeys(t, a, b) })
	step("routing to a", func(t *testing.T) { testRouting(t, a, b, short) })
	step("APIs", func(t *testing.T) { testAPIs(t, a, b) })
	step("prefill on b", func(t *testing.T) { testRemotePrefill(t, a, b, first) })
	step("routing to b", func(t *testing.T) { testRouting(t, b, a, short) })
	step("prefill on a", func(t *testing.T) { testRemotePrefill(t, b, a, second) })
	step("restart", func(t *testing.T) { testRestart(t, b, a, second) })
	step("failover", func(t *testing.T) { testFailover(t, a, b, long) })
}

func messages(prompt string) []object { return []object{{"role": "user", "content": prompt}} }

// document is a prompt above the 256 tokens that remote prefill needs.
func document(title string) string {
	return title + ": " + strings.Repeat("A node joins the cluster and serves a model. ", 40) + question
}

// chatRequest samples at a high temperature: greedy text of this model hardly depends on a long
// prompt, and would hide wrong KV.
func chatRequest(prompt string, tokens int) object {
	return object{
		"model":          model,
		"messages":       messages(prompt),
		"max_tokens":     tokens,
		"ignore_eos":     true,
		"seed":           1,
		"temperature":    2,
		"top_k":          0,
		"top_p":          1,
		"min_p":          0,
		"stream":         true,
		"stream_options": object{"include_usage": true},
	}
}

// longRequest has a response that a node cannot deliver while the client does not read. With
// logprobs a token takes over 1 KiB, and the peer link and the sockets buffer about 450 KiB.
func longRequest() object {
	request := chatRequest(question, 800)
	request["logprobs"] = true
	request["top_logprobs"] = 20
	return request
}

// sample is a request with the reply of a lone node.
type sample struct {
	request object
	cold    reply
}

func newSample(t *testing.T, alone *node, request object) sample {
	t.Helper()
	generated := alone.counter(t, generatedTokens)
	cold := alone.chat(t, coldKey, request, nil)
	if cold.text == "" || cold.usage.Completion != request["max_tokens"] {
		t.Fatalf("got %d tokens, want %d: %q", cold.usage.Completion, request["max_tokens"], cold.text)
	}
	generated.wantRise(t, cold.usage.Completion)
	return sample{request: request, cold: cold}
}

// prefixTokens is the restorable part of the prompt: the full blocks before its last token.
func (s sample) prefixTokens() int { return (s.cold.usage.Prompt - 1) / blockTokens * blockTokens }

// check compares a reply with the cold one. Only x86-64 with AVX2 guarantees the same text.
func (s sample) check(t *testing.T, got reply) {
	t.Helper()
	if got.usage.Completion != s.cold.usage.Completion {
		t.Fatalf("got %d tokens, want %d", got.usage.Completion, s.cold.usage.Completion)
	}
	if cpu.X86.HasAVX2 && got.text != s.cold.text {
		t.Fatalf("the text differs from that of a lone node:\n got %q\nwant %q", got.text, s.cold.text)
	}
}

func (r reply) wantPlacement(t *testing.T, decode, prefill string) {
	t.Helper()
	gotDecode := r.header.Get("X-Tandem-Node")
	gotPrefill := r.header.Get("X-Tandem-Prefill")
	if gotDecode != decode || gotPrefill != prefill {
		t.Fatalf("decode %q and prefill %q, want %q and %q (%s)", gotDecode, gotPrefill, decode, prefill, r.header.Get("X-Tandem-Reason"))
	}
}

func setRoles(t *testing.T, decoder, prefiller *node) {
	t.Helper()
	decoder.call(t, "/admin/cluster/role", object{"role": "decode"})
	prefiller.call(t, "/admin/cluster/role", object{"role": "prefill"})
	awaitCluster(t, decoder, prefiller)
}

// awaitCluster waits until both nodes see both ready, in their roles.
func awaitCluster(t *testing.T, decoder, prefiller *node) {
	t.Helper()
	roles := map[string]string{decoder.name: "decode", prefiller.name: "prefill"}
	for _, n := range []*node{decoder, prefiller} {
		n.await(t, "its prefix cache is open", func() bool {
			for _, m := range n.status(t).Models {
				if m.PrefixCache {
					return true
				}
			}
			return false
		})
		n.await(t, "it has quorum and sees both nodes ready in their roles", func() bool {
			cluster := n.status(t).Cluster
			for _, m := range cluster.Members {
				if m.State != "ready" || m.Role != roles[m.Name] || len(m.Models) == 0 {
					return false
				}
			}
			return cluster.Quorum && len(cluster.Members) == len(roles)
		})
	}
}

const apiTokens = 40

var apis = []struct {
	path    string
	text    string // where the response has it
	request object
}{
	{"/v1/chat/completions", "choices.message.content",
		object{"model": model, "messages": messages(question), "temperature": 0, "max_tokens": apiTokens}},
	{"/v1/responses", "output.content.text",
		object{"model": model, "input": question, "temperature": 0, "max_output_tokens": apiTokens}},
	{"/v1/messages", "content.text",
		object{"model": model, "messages": messages(question), "temperature": 0, "max_tokens": apiTokens}},
	{"/api/chat", "message.content",
		object{"model": model, "messages": messages(question), "stream": false, "options": object{"temperature": 0, "num_predict": apiTokens}}},
	{"/completion", "content",
		object{"prompt": "<|im_start|>user\n" + question + "<|im_end|>\n<|im_start|>assistant\n", "temperature": 0, "n_predict": apiTokens}},
}

func testKeys(t *testing.T, nodes ...*node) {
	routes := map[string]object{"/admin/status": nil, "/metrics": nil}
	for _, api := range apis {
		routes[api.path] = api.request
	}
	for _, n := range nodes {
		generated := n.counter(t, generatedTokens)
		for kind, key := range map[string]string{"missing": "", "wrong": rand.Text()} {
			for path, body := range routes {
				response := n.send(t, key, path, body)
				response.Body.Close()
				if response.StatusCode != http.StatusUnauthorized {
					t.Fatalf("%s: %s with a %s key: %s, want 401", n.name, path, kind, response.Status)
				}
			}
		}
		generated.wantRise(t, 0)
	}
}

// testRouting expects the decoder to generate each response, whichever node receives the request.
func testRouting(t *testing.T, decoder, prefiller *node, s sample) {
	setRoles(t, decoder, prefiller)
	for _, entry := range []*node{prefiller, decoder} {
		onDecoder := decoder.counter(t, generatedTokens)
		onPrefiller := prefiller.counter(t, generatedTokens)
		got := entry.chat(t, ownerKey, s.request, nil)
		got.wantPlacement(t, decoder.name, "local")
		s.check(t, got)
		onPrefiller.wantRise(t, 0)
		onDecoder.wantRise(t, got.usage.Completion)
	}
}

func testAPIs(t *testing.T, decoder, prefiller *node) {
	setRoles(t, decoder, prefiller)
	for _, entry := range []*node{decoder, prefiller} {
		served := decoder.counter(t, "tandem_engine_requests_served_total")
		for _, api := range apis {
			body := entry.call(t, api.path, api.request)
			if !strings.Contains(textAt(t, body, api.text), answer) {
				t.Errorf("%s: %s: want %q in %s of %s", entry.name, api.path, answer, api.text, body)
			}
		}
		served.awaitRise(t, len(apis))
	}
}

func testRemotePrefill(t *testing.T, decoder, prefiller *node, s sample) {
	setRoles(t, decoder, prefiller)
	onDecoder := decoder.counter(t, prefilledTokens)
	onPrefiller := prefiller.counter(t, prefilledTokens)
	transfers := decoder.counter(t, `tandem_kv_moves_total{outcome="complete"}`)
	got := decoder.chat(t, ownerKey, s.request, nil)
	got.wantPlacement(t, decoder.name, prefiller.name)
	s.check(t, got)
	onDecoder.wantRise(t, got.usage.Prompt-s.prefixTokens())
	onPrefiller.awaitRise(t, s.prefixTokens()-blockTokens) // it may reuse the start of the chat template
	transfers.wantRise(t, 1)
}

func testRestart(t *testing.T, decoder, prefiller *node, s sample) {
	setRoles(t, decoder, prefiller)
	decoder.chat(t, ownerKey, s.request, nil)
	decoder.await(t, "its blocks are on disk", func() bool {
		kv := decoder.status(t).KV
		return kv.Disk.Blocks >= max(kv.RAM.Blocks, s.prefixTokens()/blockTokens)
	})
	decoder.stop(t)
	decoder.start(t, flags("--role=decode", prefiller.joinFlag(t))...)
	awaitCluster(t, decoder, prefiller)

	fromDisk := decoder.counter(t, `tandem_kv_spared_tokens_total{tier="disk"}`)
	prefilled := decoder.counter(t, prefilledTokens)
	got := decoder.chat(t, ownerKey, s.request, nil)
	got.wantPlacement(t, decoder.name, "local")
	if got.usage.Details.Cached != s.prefixTokens() {
		t.Fatalf("%d tokens were cached, want %d", got.usage.Details.Cached, s.prefixTokens())
	}
	s.check(t, got)
	fromDisk.wantRise(t, s.prefixTokens())
	prefilled.wantRise(t, got.usage.Prompt-s.prefixTokens())
}

var tokensBeforeMove = regexp.MustCompile(`msg=request_moved .*?\btokens=(\d+) `)

// testFailover kills the decoder after the first text. Backpressure keeps the rest of a longRequest
// from arriving first, however late the signal is.
func testFailover(t *testing.T, decoder, entry *node, s sample) {
	setRoles(t, decoder, entry)
	generated := entry.counter(t, generatedTokens)
	got := entry.chat(t, ownerKey, s.request, func() { decoder.kill(t) })
	got.wantPlacement(t, decoder.name, "local")
	s.check(t, got)
	before, err := strconv.Atoi(entry.logged(t, tokensBeforeMove))
	must(t, err)
	t.Logf("failed over after %d of %d tokens", before, got.usage.Completion)
	if before == 0 || before >= got.usage.Completion {
		t.Fatal("the kill did not land in the middle of the response")
	}
	generated.wantRise(t, got.usage.Completion-before)
}
