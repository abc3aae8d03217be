package node_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"tandem/internal/logfile"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

func TestCompatWarningsReachTheRequestLog(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, says("ok"), func(c *node.Config) { c.Context = 256 })
	turns := "[" + strings.Repeat(`{"role":"user","content":"Why?"},{"role":"assistant","content":"Because."},`, 20) + `{"role":"user","content":"Oh."}]`
	long := quote(strings.Repeat("word ", 200))
	for _, tc := range []struct {
		path, fields string
		status       int
		words        string // of the warning, or of the error
	}{
		{"/api/chat", `"messages":` + turns, 200, "of 41 messages"},
		{"/api/generate", `"prompt":` + long, 200, "removed the middle"},
		{"/api/embed", `"input":["a",` + long + `]`, 200, "truncated 1 of"},
		{"/api/embed", `"input":["a",""]`, 200, "empty input"},
		{"/api/embed", `"input":[]`, 200, ""},
		{"/v1/embeddings", `"input":[1,2]`, 200, "token ids"},
		{"/v1/responses", `"truncation":"auto","input":` + turns, 200, "of 41 messages"},
		{"/v1/chat/completions", `"reasoning_effort":"low","messages":[{"role":"user","content":"a"}]`, 200, "reasoning_effort"},
		{"/api/generate", `"prompt":"a","options":{"num_predict":1},"format":{"type":"array","uniqueItems":true}`, 200, "uniqueItems"},
		{"/v1/responses", `"input":"a","text":{"format":{"type":"json_schema","strict":true,"schema":{"type":"array","uniqueItems":true}}}`, 400, "uniqueItems"},
		{"/api/generate", `"think":true,"prompt":"a"`, 400, "does not support thinking"},
		{"/api/generate", `"context":[9999],"prompt":"a"`, 400, "context: token 9999"},
		{"/completion", `"prompt":[9999]`, 400, `"param":"prompt"`},
		{"/api/chat", `"truncate":false,"messages":` + turns, 400, "too long"},
		{"/api/chat", `"options":{"num_ctx":1},"messages":` + turns, 400, "too long"},
		{"/api/embed", `"truncate":false,"options":{"num_ctx":3},"input":"seven tokens"`, 400, "takes 3"},
		{"/v1/responses", `"input":` + turns, 400, "too long"},
		{"/v1/responses", `"truncation":"auto","input":` + long, 400, "too long"},
		{"/v1/chat/completions", `"messages":` + turns, 400, "too long"},
		{"/v1/messages", `"max_tokens":4,"messages":` + turns, 400, "too long"},
		{"/completion", `"prompt":` + long, 400, "too long"},
	} {
		status, header, text := n.Post(tc.path, `{"model":"tiny",`+tc.fields+`}`)
		if status == 200 {
			text = header.Get("X-Tandem-Warning")
		}
		if status != tc.status || !strings.Contains(text, tc.words) {
			t.Errorf("%s %.40s: %d %s", tc.path, tc.fields, status, text)
		}
		if status == 200 && text != "" {
			n.Until("the log has "+text, func(node.Status) bool {
				_, log := n.Get("/admin/requests")
				return strings.Contains(log, `"warning":`+quote(logfile.RedactWarning(text)))
			})
		}
	}
}

func TestCompatGenerateContext(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, says("ok"), nil)
	type response struct {
		Context []int32
		Cached  int `json:"prompt_eval_cached_count"`
	}
	first := postTo[response](t, n, "/api/generate", `{"model":"tiny","prompt":"one","stream":false}`)
	context, _ := json.Marshal(first.Context)
	_, _, stream := n.Post("/api/generate", `{"model":"tiny","prompt":"two","context":`+string(context)+`}`)
	lines := strings.Split(strings.TrimSpace(stream), "\n")
	var second response
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &second); err != nil {
		t.Fatal(err)
	}
	turn := func(text string) string { return "<|im_start|>user\n" + text + "<|im_end|>\n<|im_start|>assistant\nok" }
	if got := (enginetest.Vocab{}).Text(second.Context); got != turn("one")+turn("two") || second.Cached < len(first.Context)-1 {
		t.Errorf("%d tokens cached, context %q", second.Cached, got)
	}
}

func TestCompatLlamaServer(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, says("ab cd"), nil)
	const hi = `"messages":[{"role":"user","content":"hi"}]`
	for _, tc := range [][3]string{
		{"/completion", `"prompt":"xyz","response_fields":["content","stop_type","tokens","timings/prompt_n","prompt","no/such"]`,
			`{"content":"ab cd","prompt":"xyz","stop_type":"eos","timings/prompt_n":3,"tokens":[]}`},
		{"/completions", `"prompt":[120,"y"],"n_predict":2,"return_tokens":true,"response_fields":["prompt","stop_type","tokens","truncated"]`,
			`{"prompt":"xy","stop_type":"limit","tokens":[97,98],"truncated":false}`},
		{"/completion", `"prompt":"x","stop":["c"],"response_fields":["content","stop_type","stopping_word"]`, `{"content":"ab ","stop_type":"word","stopping_word":"c"}`},
		{"/completion", `"prompt":["x","yz"],"n_cmpl":2,"response_fields":["tokens_evaluated"]`, `[{"tokens_evaluated":1},{"tokens_evaluated":1},{"tokens_evaluated":2},{"tokens_evaluated":2}]`},
		{"/completion", `"prompt":"x","stream":true,"n_predict":1,"response_fields":["content","stop"]`,
			`data: {"index":0,"content":"a","tokens":[97],"stop":false,"tokens_predicted":1,"tokens_evaluated":1,"id_slot":-1}` + "\n\n" + `data: {"content":"","stop":true}`},
		{"/infill", `"input_prefix":"a","prompt":"b","input_suffix":"","n_predict":0,"response_fields":["content","tokens_evaluated","tokens_predicted"]`,
			`{"content":"","tokens_evaluated":5,"tokens_predicted":0}`},
		{"/apply-template", hi, `{"prompt":"<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\n"}`},
		{"/chat/completions/input_tokens", hi, `{"input_tokens":21,"object":"response.input_tokens"}`},
	} {
		if _, _, got := n.Post(tc[0], "{"+tc[1]+"}"); strings.TrimSpace(got) != tc[2] {
			t.Errorf("%s %s:\ngot  %swant %s", tc[0], tc[1], got, tc[2])
		}
	}
	if _, list := n.Get("/models"); !strings.Contains(list, `"tool_format":"generic"`) {
		t.Errorf("a template without tools is listed as %s", list)
	}
	vectors := postTo[[]struct{ Embedding [][]float32 }](t, n, "/embeddings", `{"content":["ab",[97,98],[97,"b"]]}`)
	if len(vectors) != 3 || len(vectors[0].Embedding[0]) == 0 || !reflect.DeepEqual(vectors[:2], vectors[1:]) {
		t.Errorf("text and its token ids differ: %v", vectors)
	}
}
