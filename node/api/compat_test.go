package api

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"tandem/node/chat"
)

// minimalBodies has the required fields of every generating API.
var minimalBodies = map[string]string{
	"/v1/chat/completions": `"messages":[` + hello + `]`,
	"/v1/completions":      `"prompt":"hi"`,
	"/v1/responses":        `"input":"hi"`,
	"/v1/messages":         `"max_tokens":9,"messages":[` + hello + `]`,
	"/api/chat":            `"model":"m","messages":[` + hello + `]`,
	"/api/generate":        `"model":"m","prompt":"hi"`,
	"/completion":          `"prompt":"hi"`,
	"/infill":              `"input_prefix":"hi","input_suffix":""`,
}

// served posts fields, with the required ones that they lack, and returns what the generator
// got and the warning, which must also be in the request's record.
func (n *testNode) served(path, fields string, headers ...string) (*Request, string) {
	n.t.Helper()
	body := map[string]json.RawMessage{}
	for _, part := range []string{minimalBodies[path], fields} {
		if err := json.Unmarshal([]byte("{"+part+"}"), &body); err != nil {
			n.t.Fatal(part, err)
		}
	}
	got := make(chan *Request, 1)
	n.generator.generate = func(_ context.Context, r *Request, out Sink) (Result, error) {
		got <- r
		return say(r, out, "ok")
	}
	data, _ := marshal(body)
	r := n.post(path, string(data), headers...)
	if r.status != 200 {
		n.t.Fatalf("%s %s: %d %s", path, fields, r.status, r.body)
	}
	warning := r.header.Get(warningHeader)
	if logged := n.records.next(n.t).Warning; logged != warning {
		n.t.Errorf("%s: header %q, record %q", path, warning, logged)
	}
	return <-got, warning
}

func TestHintsChangeNothingAndWarn(t *testing.T) {
	n := start(t, Config{})
	openAI := []string{`"store":true`, `"service_tier":"flex"`, `"prompt_cache_retention":"24h"`, `"prompt_cache_options":{"ttl":"30m","mode":"explicit"}`,
		`"stream_options":{"include_obfuscation":true}`}
	ollama := []string{`"shift":true`, `"options":{"num_batch":512}`, `"options":{"num_gpu":99}`, `"options":{"num_thread":8}`, `"options":{"use_mmap":false}`,
		`"options":{"tfs_z":0.5}`, `"options":{"penalize_newline":false}`, `"options":{"repeat_penalty":0}`}
	for path, hints := range map[string][]string{
		"/v1/chat/completions": append([]string{`"verbosity":"low"`, `"prediction":{"type":"content","content":"x"}`, `"id_slot":2`}, openAI...),
		"/v1/responses":        append([]string{`"reasoning":{"summary":"detailed"}`, `"text":{"verbosity":"low"}`, `"max_tool_calls":2`, `"include":["file_search_call.results"]`}, openAI...),
		"/v1/messages":         {`"service_tier":"priority"`, `"speed":"fast"`, `"diagnostics":{}`, `"inference_geo":"us"`},
		"/api/chat":            ollama,
		"/api/generate":        ollama,
		"/infill":              {`"n_cache_reuse":256`, `"t_max_prompt_ms":500`, `"samplers":["top_k","infill"]`, `"dry_multiplier":0.8`},
	} {
		want, warning := n.served(path, "")
		if warning != "" {
			t.Errorf("%s: a plain request has the warning %q", path, warning)
		}
		for _, hint := range hints {
			got, warning := n.served(path, hint)
			if got.ID = want.ID; !reflect.DeepEqual(got, want) || !strings.HasPrefix(warning, strings.Split(hint, `"`)[1]) {
				t.Errorf("%s %s: warning %q, request %+v", path, hint, warning, got)
			}
		}
	}
	_, warning := n.served("/api/chat", `"options":{"num_gpu":1,"num_thread":2,"main_gpu":0.0}`)
	if want := "options.num_gpu, options.num_thread ignored: model loading is set by the node's flags"; warning != want {
		t.Errorf("got %q, want %q", warning, want)
	}
}

func flatten(messages []chat.Message) string {
	var lines []string
	for _, m := range messages {
		line := m.Role + ":" + m.Content
		for _, c := range m.ToolCalls {
			line += c.Arguments
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "|")
}

func TestHistoryIsRepaired(t *testing.T) {
	n := start(t, Config{})
	const bill = billingPrefix + " cc_version=2.1.0; cch=1a2b3;"
	const openAI, result = "/v1/chat/completions", `{"role":"tool","tool_call_id":"c"`
	called := func(arguments string) string {
		return `"messages":[{"role":"assistant","tool_calls":[{"id":"c","function":{"name":"f","arguments":` + arguments + `}}]}]`
	}
	for _, tc := range []struct{ path, fields, want, warning string }{
		{"/api/chat", `"messages":[{"role":"system"},{"role":"user"},{"role":"assistant"},{"role":"tool"}]`, "system:|user:|assistant:|tool:", ""},
		{openAI, `"messages":[{"role":"assistant"},` + result + `}]`, "assistant:|tool:", ""},
		{"/v1/responses", `"input":[{"type":"function_call_output","call_id":"c"}]`, "tool:", ""},
		{"/v1/messages", `"messages":[{"role":"assistant","content":[]},` + hello + `]`, "assistant:|user:hi", ""},
		{"/v1/messages", `"messages":[{"role":"assistant","content":[{"type":"redacted_thinking","data":"x"}]},` + hello + `]`, "assistant:|user:hi", "redacted_thinking"},
		{"/v1/messages", `"messages":[{"role":"user","content":[{"type":"text","text":"a","citations":[{}]}]}]`, "user:a", "citations ignored"},
		{"/v1/responses", `"input":[{"type":"reasoning","encrypted_content":"x"},` + hello + `]`, "assistant:|user:hi", "encrypted_content ignored"},

		{openAI, `"messages":[` + result + `,"content":[{"type":"image_url","image_url":{}}]}]`, "tool:" + unseen, "placeholder"},
		{openAI, `"messages":[` + result + `},{"role":"user","content":[{"type":"image_url"}]}]`, "tool:|user:" + unseen, "placeholder"},
		{"/api/chat", `"messages":[{"role":"tool","content":"a","images":["AA=="]}]`, "tool:a" + unseen, "placeholder"},
		{"/v1/responses", `"input":[{"type":"function_call_output","call_id":"c","output":[{"type":"input_file"}]}]`, "tool:" + unseenDocument, "placeholder"},

		{openAI, called(`"{\"a\":\"\\ud83c\"}"`), `assistant:{"a":"\ufffd"}`, "surrogate"},
		{openAI, called(`"{\"a\":"`), `assistant:{"invalid_arguments":"{\"a\":"}`, "invalid_arguments"},
		{openAI, called(`"[]"`), `assistant:{"invalid_arguments":"[]"}`, "invalid_arguments"},
		{openAI, called(`{"a":1}`), `assistant:{"a":1}`, ""},

		{openAI, `"messages":[{"role":"system","content":"` + bill + `\nRules"}]`, "system:Rules", "billing"},
		{openAI, `"messages":[{"role":"system","content":"` + bill + `You are brief."}]`, "system:You are brief.", "billing"},
		{openAI, `"messages":[{"role":"system","content":[{"type":"text","text":"A. "},{"type":"text","text":"` + bill + `"},{"type":"text","text":"b=c"}]}]`, "system:A. b=c", "billing"},
		{"/api/chat", `"messages":[{"role":"system","content":"` + bill + `"},` + hello + `]`, "user:hi", "billing"},
		{"/api/generate", `"system":"A\n` + bill + `\nB"`, "system:A\nB|user:hi", "billing"},
		{"/v1/responses", `"instructions":"` + bill + `\n\nRules"`, "system:Rules|user:hi", "billing"},
		{"/v1/responses", `"input":"` + bill + `"`, "user:" + bill, ""},
	} {
		r, warning := n.served(tc.path, tc.fields)
		if got := flatten(r.Messages); got != tc.want || !strings.Contains(warning, tc.warning) || tc.warning == "" && warning != "" {
			t.Errorf("%s %s:\ngot %q with the warning %q", tc.path, tc.fields, got, warning)
		}
	}
}

func TestLoneSurrogates(t *testing.T) {
	n := start(t, Config{})
	for path, fields := range minimalBodies {
		for text, want := range map[string]string{`\ud83d`: "\ufffd", `\ude42\ud83d`: "\ufffd\ufffd", `\ud83d\ud83d\ude42`: "\ufffd🙂", `\ud83d\u0041`: "\ufffdA", "\xed\xa0\xbd": "\ufffd"} {
			r, warning := n.served(path, strings.Replace(fields, `"hi"`, `"(`+text+`)"`, 1))
			if got := fmt.Sprint(r.Messages, r.Prompts); !strings.Contains(got, "("+want+")") || warning != surrogateWarning {
				t.Errorf("%s %q: got %q with the warning %q", path, text, got, warning)
			}
		}
	}
}

func TestMCPToolNames(t *testing.T) {
	n := start(t, Config{})
	for _, name := range []string{"calendar.list-events", "github/create_issue", "fs:read", strings.Repeat("x", 128)} {
		for path, tool := range map[string]string{"/api/chat": `{"function":{"name":%q}}`, "/v1/chat/completions": `{"function":{"name":%q}}`,
			"/v1/responses": `{"type":"function","name":%q}`, "/v1/messages": `{"name":%q,"input_schema":{}}`} {
			if r, _ := n.served(path, `"tools":[`+fmt.Sprintf(tool, name)+`]`); r.Tools[0].Name != name {
				t.Errorf("%s: %q became %q", path, name, r.Tools[0].Name)
			}
		}
	}
}

func TestDefaultsOfEachAPI(t *testing.T) {
	n := start(t, Config{})
	for path := range minimalBodies {
		r, _ := n.served(path, "")
		ollama := strings.HasPrefix(path, "/api/")
		if r.Truncate != (ollama || path == "/infill") || !ollama && r.Model != "m:latest" || r.Sampling.RepeatPenalty != 1 {
			t.Errorf("%s: %+v", path, r)
		}
		if r, _ = n.served(path, `"top_p":0,"options":{"top_p":0}`); r.Sampling.TopP != leastMass {
			t.Errorf("%s: top_p 0 became %v", path, r.Sampling.TopP)
		}
	}
	if r := n.post("/v1/responses", `{"input":"hi","truncation":"auto","store":true}`).json(t); r["truncation"] != "auto" || r["store"] != false {
		t.Errorf("%v", r)
	}
}

func TestDiskCacheOptOut(t *testing.T) {
	private, err := ParseKey("a:infer:nodisk=secret-of-a")
	if err != nil {
		t.Fatal(err)
	}
	n := start(t, Config{Keys: []Key{private, {Secret: "secret-of-b", Scopes: ScopeInfer}}})
	for path := range minimalBodies {
		for _, tc := range []struct {
			key, fields, control string
			want                 bool
		}{{"b", "", "no-cache", false}, {"b", `"disk_cache":false`, "", true}, {"b", "", "no-cache, No-Store", true}, {"a", `"disk_cache":true`, "", true}} {
			if r, warning := n.served(path, tc.fields, "X-Api-Key", "secret-of-"+tc.key, "Cache-Control", tc.control); r.NoDiskCache != tc.want || warning != "" {
				t.Errorf("%s %+v: %v %q", path, tc, r.NoDiskCache, warning)
			}
		}
	}
}

func TestPriorityOfKey(t *testing.T) {
	n := start(t, Config{Keys: []Key{{Secret: "secret-of-a", Priority: -1}}})
	for path := range minimalBodies {
		if r, _ := n.served(path, "", "X-Api-Key", "secret-of-a"); r.Priority != -1 {
			t.Errorf("%s: priority %d", path, r.Priority)
		}
	}
}

type generatorWithDefaults struct {
	Generator
	defaults ModelDefaults
}

func (g generatorWithDefaults) ModelDefaults(context.Context, string) (ModelDefaults, error) {
	return g.defaults, nil
}

func TestModelDefaultsYieldToTheRequest(t *testing.T) {
	n := start(t, Config{})
	n.cfg.Generator = generatorWithDefaults{n.generator, ModelDefaults{System: "S", Messages: []chat.Message{{Role: "user", Content: "Q"}, {Role: "assistant", Content: "A"}},
		Parameters: []byte(`{"temperature":0.25,"top_k":"many","num_predict":3,"stop":["END"],"seed":7,"num_ctx":99,"repeat_penalty":1.2}`)}}
	for path := range minimalBodies {
		r, warning := n.served(path, "")
		if s := r.Sampling; s.Temperature != 0.25 || *s.Seed != 7 || r.Context != 99 || !slices.Equal(r.Stop, []string{"END"}) || r.MaxTokens != 3 && path != "/v1/messages" {
			t.Errorf("%s: %+v", path, r)
		}
		if got := flatten(r.Messages); r.Prompts == nil && got != "system:S|user:Q|assistant:A|user:hi" || !strings.Contains(warning, "Modelfile.top_k") {
			t.Errorf("%s: %s, warning %q", path, got, warning)
		}
		r, _ = n.served(path, `"temperature":0,"max_tokens":5,"max_output_tokens":5,"stop":[],"stop_sequences":[],"options":{"temperature":0,"num_predict":5,"stop":[]}`)
		if r.Sampling.Temperature != 0 || r.MaxTokens != 5 || len(r.Stop) > 0 && path != "/v1/responses" {
			t.Errorf("%s: the request lost: %+v", path, r)
		}
	}
	for fields, want := range map[string]string{`"system":"own"`: "system:own|user:Q|assistant:A|user:hi", `"context":[1]`: "system:S|user:hi", `"raw":true`: ""} {
		r, _ := n.served("/api/generate", fields+`,"options":{"repeat_last_n":9}`)
		if got := flatten(r.Messages); got != want || r.Sampling.RepeatLastN != 9 {
			t.Errorf("%s: %s, %+v", fields, got, r.Sampling)
		}
	}
	if r := n.post("/v1/messages/count_tokens", chatBody("")); r.json(t)["input_tokens"] != 4.0 {
		t.Errorf("counted %s", r.body)
	}
	wantFault(t, checkSettings(ModelSettings{Parameters: []byte(`{"top_k":"many"}`)}), "parameters.top_k", "whole number")
}

func TestLlamaInputForms(t *testing.T) {
	n := start(t, Config{})
	r, _ := n.served("/completion", `"prompt":["a",[3,4,"b c",5],["b",6],{"prompt_string":"d"}],"logit_bias":[[2,false],["word",1.5]],"seed":4294967295,"temperature":-1,"json_schema":{}`)
	if want := []Prompt{{Text: "a"}, {Tokens: []int32{3, 4, 7, 7, 5}}, {Tokens: []int32{1, 7, 6}}, {Text: "d"}}; !reflect.DeepEqual(r.Prompts, want) {
		t.Errorf("prompts %+v", r.Prompts)
	}
	if s := r.Sampling; !reflect.DeepEqual(s.LogitBias, map[int32]float64{2: -100, 7: 1.5}) || s.Seed != nil || s.Temperature != 0 || string(r.Format.Schema) != "{}" {
		t.Errorf("%+v", r)
	}
	for fields, param := range map[string]string{`"lora":[{"id":0}]`: "lora", `"logit_bias":[[1,2,3]]`: "logit_bias[0]", `"response_fields":[1]`: "response_fields[0]",
		`"n_probs":1,"post_sampling_probs":true`: "post_sampling_probs", `"input_extra":[{"filename":"a"}]`: "input_extra[0].text"} {
		_, err := decodeLlamaInfill([]byte(`{` + minimalBodies["/infill"] + `,` + fields + `}`))
		wantFault(t, err, param, param)
	}
}

func FuzzLlamaServer(f *testing.F) {
	either := func(body []byte) (*call, error) {
		if c, err := decodeLlamaInfill(body); err == nil {
			return c, nil
		}
		return decodeLlamaCompletion(body)
	}
	fuzzDecoder(f, either, checkCall, `{"prompt":["a",[1,"b"],{"prompt_string":"c"}],"n_cmpl":2,"n_predict":0,"logit_bias":[[1,false],["a",2]],"n_probs":50}`,
		`{"input_prefix":"a","input_suffix":"","prompt":"b","input_extra":[{"text":"x","filename":"f"}],"response_fields":["timings/prompt_n"],"top_p":7,"stop":[""]}`)
}

func FuzzModelParameters(f *testing.F) {
	apply := func(parameters []byte) (*call, error) {
		c, err := decodeChat([]byte(chatBody("")))
		c.defaultParameters("Modelfile", parameters)
		return c, err
	}
	fuzzDecoder(f, apply, checkCall, `{"temperature":9,"stop":["a"],"num_ctx":-1,"num_gpu":1,"top_k":"x","logit_bias":{"a":1}}`)
}
