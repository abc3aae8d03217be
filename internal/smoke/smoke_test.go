package smoke

import (
	"crypto/rand"
	"errors"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/cpu"

	"tandem/internal/demo"
)

const (
	model       = demo.Model
	blockTokens = demo.BlockTokens

	// The model was trained on this question, so rounding does not change the answer.
	question = demo.Question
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

// TestSmoke takes two nodes through all steps, and stops at the first failure, since the steps share
// the processes. -run can select any step.
//
// No flag forces a restore, but an engine always accepts its first one. So each process gets only
// one request that must restore KV.
func TestSmoke(t *testing.T) {
	program := binary(t)
	a := newNode(t, program, "a")
	b := newNode(t, program, "b")

	must(t, a.Start(t.Context(), nil, "--role=decode"))
	short := newSample(t, a, demo.Request(16, question))
	first := newSample(t, a, documentRequest("first"))
	second := newSample(t, a, documentRequest("second"))
	third := newSample(t, a, documentRequest("third"))
	long := newSample(t, a, demo.LongRequest())
	must(t, b.Start(t.Context(), a.Node, "--role=prefill"))

	step := func(name string, run func(*testing.T)) {
		if !t.Run(name, run) {
			t.FailNow()
		}
	}
	step("join", func(t *testing.T) { setRoles(t, a, b) })
	step("keys", func(t *testing.T) { testKeys(t, a, b) })
	step("routing to a", func(t *testing.T) { testRouting(t, a, b, short) })
	step("APIs", func(t *testing.T) { testAPIs(t, a, b) })
	step("prefill on b", func(t *testing.T) { testRemotePrefill(t, a, b, first) })
	step("routing to b", func(t *testing.T) { testRouting(t, b, a, short) })
	step("prefill on a", func(t *testing.T) { testRemotePrefill(t, b, a, second) })
	step("restart", func(t *testing.T) { testRestart(t, b, a, second) })
	step("shared prefill", func(t *testing.T) { testSharedPrefill(t, a, b, third) })
	step("failover", func(t *testing.T) { testFailover(t, a, b, long) })
}

// documentRequest is long enough for a remote or shared prefill.
func documentRequest(title string) object { return demo.Request(48, demo.Document(title, 50)) }

// sample is a request with the reply of a lone node.
type sample struct {
	request object
	cold    demo.Reply
}

// newSample sets a high temperature: greedy text of this model hardly depends on a long prompt, and
// would hide wrong KV.
func newSample(t *testing.T, alone *node, request object) sample {
	t.Helper()
	maps.Copy(request, object{"seed": 1, "temperature": 2, "top_k": 0, "top_p": 1, "min_p": 0})
	generated := alone.counter(t, generatedTokens)
	cold := alone.withKey(coldKey).chat(t, request)
	if cold.Text == "" || cold.Usage.Completion != request["max_tokens"] {
		t.Fatalf("got %d tokens, want %d: %q", cold.Usage.Completion, request["max_tokens"], cold.Text)
	}
	generated.wantRise(t, cold.Usage.Completion)
	return sample{request: request, cold: cold}
}

// prefixTokens is the restorable part of the prompt: the full blocks before its last token.
func (s sample) prefixTokens() int { return (s.cold.Usage.Prompt - 1) / blockTokens * blockTokens }

// check compares a reply with the cold one. Only x86-64 with AVX2 guarantees the same text.
func (s sample) check(t *testing.T, got demo.Reply) {
	t.Helper()
	if got.Usage.Completion != s.cold.Usage.Completion {
		t.Fatalf("got %d tokens, want %d", got.Usage.Completion, s.cold.Usage.Completion)
	}
	if cpu.X86.HasAVX2 && got.Text != s.cold.Text {
		t.Fatalf("the text differs from that of a lone node:\n got %q\nwant %q", got.Text, s.cold.Text)
	}
}

func wantPlacement(t *testing.T, r demo.Reply, decode, prefill string) {
	t.Helper()
	gotDecode := r.Header.Get("X-Tandem-Node")
	gotPrefill := r.Header.Get("X-Tandem-Prefill")
	if gotDecode != decode || gotPrefill != prefill {
		t.Fatalf("decode %q and prefill %q, want %q and %q (%s)", gotDecode, gotPrefill, decode, prefill, r.Header.Get("X-Tandem-Reason"))
	}
}

func setRoles(t *testing.T, decoder, prefiller *node) {
	t.Helper()
	must(t, demo.SetRoles(t.Context(), decoder.Node, prefiller.Node))
}

const apiTokens = 40

var apis = []struct {
	path    string
	text    string // where the response has it
	request object
}{
	{"/v1/chat/completions", "choices.message.content",
		object{"model": model, "messages": demo.Messages(question), "temperature": 0, "max_tokens": apiTokens}},
	{"/v1/responses", "output.content.text",
		object{"model": model, "input": question, "temperature": 0, "max_output_tokens": apiTokens}},
	{"/v1/messages", "content.text",
		object{"model": model, "messages": demo.Messages(question), "temperature": 0, "max_tokens": apiTokens}},
	{"/api/chat", "message.content",
		object{"model": model, "messages": demo.Messages(question), "stream": false, "options": object{"temperature": 0, "num_predict": apiTokens}}},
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
				_, err := n.withKey(key).Call(t.Context(), path, body)
				if refusal, ok := errors.AsType[*demo.StatusError](err); !ok || refusal.Status != http.StatusUnauthorized {
					t.Fatalf("%s: %s with a %s key: %v, want 401", n.Name, path, kind, err)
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
		got := entry.chat(t, s.request)
		wantPlacement(t, got, decoder.Name, "local")
		s.check(t, got)
		onPrefiller.wantRise(t, 0)
		onDecoder.wantRise(t, got.Usage.Completion)
	}
}

func testAPIs(t *testing.T, decoder, prefiller *node) {
	setRoles(t, decoder, prefiller)
	for _, entry := range []*node{decoder, prefiller} {
		served := decoder.counter(t, "tandem_engine_requests_served_total")
		for _, api := range apis {
			body := entry.call(t, api.path, api.request)
			if !strings.Contains(textAt(t, body, api.text), answer) {
				t.Errorf("%s: %s: want %q in %s of %s", entry.Name, api.path, answer, api.text, body)
			}
		}
		served.awaitRise(t, len(apis))
	}
}

func testRemotePrefill(t *testing.T, decoder, prefiller *node, s sample) {
	onDecoder := decoder.counter(t, prefilledTokens)
	onPrefiller := prefiller.counter(t, prefilledTokens)
	transfers := decoder.counter(t, `tandem_kv_moves_total{outcome="complete"}`)
	got, err := demo.RemotePrefill(t.Context(), decoder.Node, prefiller.Node, s.request)
	must(t, err)
	wantPlacement(t, got, decoder.Name, prefiller.Name)
	s.check(t, got)
	onDecoder.wantRise(t, got.Usage.Prompt-s.prefixTokens())
	onPrefiller.awaitRise(t, s.prefixTokens()-blockTokens) // it may reuse the start of the chat template
	transfers.wantRise(t, 1)

	got, err = demo.FollowUp(t.Context(), decoder.Node, s.request)
	must(t, err)
	s.check(t, got)
}

func testSharedPrefill(t *testing.T, decoder, helper *node, s sample) {
	_, err := decoder.Call(t.Context(), "/admin/bench/shared", s.request)
	if refusal, ok := errors.AsType[*demo.StatusError](err); !ok || refusal.Status != http.StatusBadRequest {
		t.Fatalf("without a helper: %v, want 400", err)
	}
	got, err := demo.SharedPrefill(t.Context(), decoder.Node, helper.Node, s.request)
	must(t, err)
	if reason := got.Header.Get("X-Tandem-Reason"); !strings.Contains(reason, "shared with "+helper.Name) || strings.Contains(reason, "only") {
		t.Errorf("the reason is %q", reason)
	}
	s.check(t, got)
}

func testRestart(t *testing.T, decoder, prefiller *node, s sample) {
	setRoles(t, decoder, prefiller)
	decoder.chat(t, s.request)
	got, err := demo.Restart(t.Context(), decoder.Node, prefiller.Node, s.request, s.cold.Usage.Prompt)
	must(t, err)
	fromDisk := counter{node: decoder, name: `tandem_kv_spared_tokens_total{tier="disk"}`} // since the restart
	prefilled := counter{node: decoder, name: prefilledTokens}
	wantPlacement(t, got, decoder.Name, "local")
	if got.Usage.Details.Cached != s.prefixTokens() {
		t.Fatalf("%d tokens were cached, want %d", got.Usage.Details.Cached, s.prefixTokens())
	}
	s.check(t, got)
	fromDisk.wantRise(t, s.prefixTokens())
	prefilled.wantRise(t, got.Usage.Prompt-s.prefixTokens())
}

var tokensBeforeMove = regexp.MustCompile(`msg=request_moved .*?\btokens=(\d+) `)

func testFailover(t *testing.T, decoder, entry *node, s sample) {
	generated := entry.counter(t, generatedTokens)
	got, err := demo.Failover(t.Context(), decoder.Node, entry.Node, s.request)
	must(t, err)
	wantPlacement(t, got, decoder.Name, "local")
	s.check(t, got)
	logged, err := entry.Logged(t.Context(), tokensBeforeMove)
	must(t, err)
	before, err := strconv.Atoi(logged)
	must(t, err)
	t.Logf("failed over after %d of %d tokens", before, got.Usage.Completion)
	if before == 0 || before >= got.Usage.Completion {
		t.Fatal("the kill did not land in the middle of the response")
	}
	generated.wantRise(t, got.Usage.Completion-before)
}
