package node_test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

func wantResponse(t *testing.T, n testNode, path, body string, status int, text string) {
	t.Helper()
	if got, _, data := n.Post(path, body); got != status || !strings.Contains(data, text) {
		t.Errorf("%s %.80s: %d %.400s; want %d with %q", path, body, got, data, status, text)
	}
}

func TestClusterWideContext(t *testing.T) {
	t.Run("failover times out", func(t *testing.T) { clusterWideContext(t, time.Millisecond) })
	t.Run("the node is declared failed first", func(t *testing.T) { clusterWideContext(t, nodetest.Patience) })
}

func clusterWideContext(t *testing.T, failoverTimeout time.Duration) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		o := enginetest.Options{Batch: 4096, MicroBatch: 4096, StepTime: 20 * time.Millisecond}
		nodes := startMachines(h, tinySpec(h, o, "--ctx 512"), tinySpec(h, o, "--ctx 2048"))
		small := nodes[0]
		small.SetFailoverTimeout(failoverTimeout)
		input := func(n int) string { return fmt.Sprintf(`{"model":"tiny","input":%q}`, strings.Repeat("a", n)) }
		wantResponse(t, small, "/v1/embeddings", input(1000), 200, `"prompt_tokens":100`)
		wantResponse(t, small, "/v1/embeddings", input(3000), 400, "takes 2048")
		wantResponse(t, small, "/api/embed", `{"truncate":true,`+input(1000)[1:], 200, `"prompt_eval_count":100`)
		wantResponse(t, small, "/api/embed", `{"truncate":true,`+input(300_000)[1:], 200, `"prompt_eval_count":2048`)

		long := strings.Repeat("a", 600)
		stream := openChat(t, t.Context(), small, long, "")
		defer stream.Body.Close()
		nodes[1].Kill()
		if data, err := io.ReadAll(stream.Body); err != nil || !strings.Contains(string(data), "node n2 is gone, and it was the only node with enough context") {
			t.Errorf("%v: %s", err, data)
		}
		small.Until("the large node has failed", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.State == "failed" })
		})
		const explained = "Node n2 has a context of 2048 tokens but is unavailable"
		wantResponse(t, small, "/v1/chat/completions", chat(long, ""), 400, explained)
		wantResponse(t, small, "/v1/embeddings", input(1000), 400, explained)
	})
}

func TestInputLimits(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, nil)
	huge := strings.Repeat("word ", 9<<20/5) // above a template's output limit
	for _, tt := range []struct{ path, fields, want string }{
		{"/v1/completions", `"prompt":"` + huge[:1<<20] + `"`, "is an estimate"},
		{"/v1/chat/completions", `"messages":[{"role":"user","content":"` + huge[:1<<20] + `"}]`, "is an estimate"},
		{"/v1/chat/completions", `"messages":[{"role":"assistant","content":"` + huge + `"},{"role":"user","content":"x"}]`, "context_length_exceeded"},
		{"/v1/embeddings", `"input":"` + huge[:1<<20] + `"`, "has about"},
		{"/v1/completions", `"prompt":[[1],[2,99999]]`, `"param":"prompt"`},
		{"/v1/completions", `"prompt":"a","logit_bias":{"99999":1}`, `"param":"logit_bias"`},
		{"/v1/completions", `"prompt":"a","grammar":"root ::= <[99999]>"`, `"param":"grammar"`},
		{"/v1/embeddings", `"input":[1,99999]`, `"param":"input`},
		{"/detokenize", `"tokens":[99999]`, `"param":"tokens"`},
	} {
		wantResponse(t, n, tt.path, `{"model":"tiny",`+tt.fields+`}`, 400, tt.want)
	}
}
