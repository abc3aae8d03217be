package client

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"tandem/node/chat"
	"tandem/node/internal/contract"
)

const (
	mockKey     = "key-of-the-upstream"
	mockContext = 100
)

// mock is a server that records the bodies of its requests.
type mock struct {
	*Client
	t      *testing.T
	models []Model
	given  []string

	mu     sync.Mutex
	bodies []object
}

type routes map[string]func(w http.ResponseWriter, body object)

func fixed(text string) func(http.ResponseWriter, object) {
	return func(w http.ResponseWriter, _ object) { _, _ = io.WriteString(w, text) }
}

func start(t *testing.T, handlers routes) *mock {
	t.Helper()
	m := &mock{t: t}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+mockKey || r.Header.Get("Via") != "1.1 test" {
			t.Errorf("headers %v", r.Header)
		}
		var body object
		if json.NewDecoder(r.Body).Decode(&body) == nil {
			m.mu.Lock()
			m.bodies = append(m.bodies, body)
			m.mu.Unlock()
		}
		if handler := handlers[r.URL.Path]; handler != nil {
			handler(w, body)
		} else {
			http.Error(w, `{"detail":"Not Found"}`, http.StatusNotFound)
		}
	}))
	t.Cleanup(server.Close)
	m.Client = New(nil, "up", server.URL, mockKey, "1.1 test")
	t.Cleanup(m.Close)
	var err error
	if _, m.models, err = m.Models(t.Context()); err != nil {
		t.Fatal(err)
	}
	return m
}

// sent checks fields of the last body, as JSON; "null" is an absent one.
func (m *mock) sent(want map[string]string) {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, value := range want {
		if got, _ := json.Marshal(m.bodies[len(m.bodies)-1][name]); string(got) != value {
			m.t.Errorf("%s: sent %s, want %s", name, got, value)
		}
	}
}

// output is a contract.Sink.
type output struct {
	accepted           *contract.Accepted
	content, reasoning string
	calls              []contract.ToolCallDelta
	logprobs           []contract.TokenLogprob
	finishes           []contract.Finish
}

func (o *output) Accepted(a contract.Accepted) { o.accepted = &a }

func (o *output) Delta(_ int, d contract.Delta) error {
	o.content, o.reasoning, o.logprobs = o.content+d.Content, o.reasoning+d.Reasoning, append(o.logprobs, d.Logprobs...)
	for _, piece := range d.ToolCalls {
		if piece.Index == len(o.calls) {
			o.calls = append(o.calls, contract.ToolCallDelta{Index: piece.Index})
		}
		call := &o.calls[piece.Index]
		call.ID, call.Name, call.Arguments = call.ID+piece.ID, call.Name+piece.Name, call.Arguments+piece.Arguments
	}
	return nil
}

func (o *output) Finish(_ int, f contract.Finish) error {
	o.finishes = append(o.finishes, f)
	return nil
}

func (o *output) warns(text string) bool {
	return slices.ContainsFunc(o.accepted.Warnings, func(w string) bool { return strings.Contains(w, text) })
}

func request(change func(*contract.Request)) *contract.Request {
	r := &contract.Request{Model: "up/m", N: 1, ParallelToolCalls: true, Messages: []chat.Message{{Role: "user", Content: "What is the weather?"}},
		Sampling: contract.Sampling{Temperature: 1, TopP: 1, TypicalP: 1, RepeatPenalty: 1, RepeatLastN: -1, TopLogprobs: -1}}
	if change != nil {
		change(r)
	}
	return r
}

func (m *mock) try(change func(*contract.Request)) (*output, error) {
	out := &output{}
	_, err := m.Generate(m.t.Context(), &m.models[0], request(change), append([]string{}, m.given...), out)
	return out, err
}

func (m *mock) generate(change func(*contract.Request)) *output {
	m.t.Helper()
	out, err := m.try(change)
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}

func events(w io.Writer, data ...string) {
	for _, d := range data {
		fmt.Fprintf(w, "data: %s\n\n", d)
	}
}

// words is the mocks' tokenizer.
func words(body object) int {
	text, _ := body["prompt"].(string)
	messages, _ := body["messages"].([]any)
	for _, m := range messages {
		content, _ := m.(object)["content"].(string)
		text += " " + content
	}
	return len(strings.Fields(text))
}

func maxTokens(body object) int {
	n, _ := body["max_tokens"].(float64)
	return int(n)
}

// vLLM follows its protocol.py and serving.py: unset fields are left out, reasoning is "reasoning",
// a named tool call ends with "stop", and errors are nested. Like the versions in wide use, it refuses
// a max_tokens that does not fit.
func vLLM() routes {
	generate := func(w http.ResponseWriter, body object) {
		prompt := words(body)
		if prompt+maxTokens(body) > mockContext {
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `{"error":{"message":"This model's maximum context length is %d tokens. However, your prompt contains %d input tokens.","type":"BadRequestError","param":"input_tokens","code":400}}`, mockContext, prompt)
			return
		}
		if body["prompt"] != nil {
			events(w, `{"object":"text_completion","choices":[{"index":0,"text":" blue","logprobs":{"text_offset":[0],"token_logprobs":[-0.5],"tokens":[" blue"],"top_logprobs":[{" grey":-2.0," blue":-0.5," red":-3.0}]},"finish_reason":"length","stop_reason":null}],"usage":{"prompt_tokens":3,"total_tokens":4,"completion_tokens":1}}`, "[DONE]")
			return
		}
		deltas, finish := []string{`{"role":"assistant","content":""}`, `{"reasoning":"Let me"}`, `{"reasoning":" see."}`, `{"content":"It is"}`, `{"content":" sunny"}`}, "stop"
		if body["tools"] != nil {
			deltas = append(deltas[:3], `{"tool_calls":[{"id":"chatcmpl-tool-1","type":"function","index":0,"function":{"name":"weather"}}]}`,
				`{"tool_calls":[{"index":0,"function":{"arguments":"{\"city\": "}}]}`, `{"tool_calls":[{"index":0,"function":{"arguments":"\"Rome\"}"}}]}`,
				`{"tool_calls":[{"id":"chatcmpl-tool-2","type":"function","index":1,"function":{"name":"time"}}]}`)
			if _, named := body["tool_choice"].(object); !named {
				finish = "tool_calls"
			}
		}
		for i, d := range deltas {
			reason := "null"
			if i == len(deltas)-1 {
				reason = `"` + finish + `","stop_reason":null`
			}
			events(w, fmt.Sprintf(`{"object":"chat.completion.chunk","choices":[{"index":0,"delta":%s,"logprobs":null,"finish_reason":%s}],"usage":{"prompt_tokens":%d,"completion_tokens":%d}}`, d, reason, prompt, i))
		}
		events(w, fmt.Sprintf(`{"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":7,"prompt_tokens_details":{"cached_tokens":2},"completion_tokens_details":{"reasoning_tokens":2}}}`, prompt), "[DONE]")
	}
	return routes{
		"/v1/models":           fixed(`{"object":"list","data":[{"id":"Qwen/Qwen3-32B","object":"model","created":1,"owned_by":"vllm","root":"/models/qwen","parent":null,"max_model_len":100,"permission":[]}]}`),
		"/v1/chat/completions": generate, "/v1/completions": generate,
		"/tokenize": func(w http.ResponseWriter, body object) {
			fmt.Fprintf(w, `{"count":%d,"max_model_len":100,"tokens":[],"token_strs":null}`, words(body))
		},
		"/v1/embeddings": fixed(`{"object":"list","data":[{"index":1,"object":"embedding","embedding":[0,2,0]},{"index":0,"object":"embedding","embedding":[3,4,12]}],"usage":{"prompt_tokens":5,"total_tokens":5}}`),
	}
}

// sgLang follows its protocol.py and tokenizer_manager.py: unset fields are null, reasoning is
// "reasoning_content", errors are flat, and prompt and max_tokens must stay below the context.
func sgLang() routes {
	return routes{
		"/v1/models":  fixed(`{"object":"list","data":[{"id":"Qwen/Qwen3-32B","object":"model","created":1,"owned_by":"sglang","root":"Qwen/Qwen3-32B","parent":null,"max_model_len":100}]}`),
		"/model_info": fixed(`{"model_path":"Qwen/Qwen3-32B","is_generation":true,"has_image_understanding":true,"model_type":"qwen3","reasoning_parser":"qwen3"}`),
		"/v1/chat/completions": func(w http.ResponseWriter, body object) {
			prompt := words(body)
			if prompt+maxTokens(body) >= mockContext {
				w.WriteHeader(http.StatusBadRequest)
				fmt.Fprintf(w, `{"object":"error","message":"Requested token count exceeds the model's maximum context length of %d tokens.","type":"BadRequestError","param":null,"code":400}`, mockContext)
				return
			}
			deltas, finish := [][3]string{{`""`, "null", "null"}, {"null", `"Let me see."`, "null"}, {`"It is"`, "null", "null"}, {`" sunny"`, "null", "null"}}, "stop"
			if body["tools"] != nil {
				deltas, finish = append(deltas[:2], [3]string{"null", "null", `[{"id":"call_1","index":0,"type":"function","function":{"name":"weather","arguments":""}}]`},
					[3]string{"null", "null", `[{"id":null,"index":0,"type":"function","function":{"name":null,"arguments":"{\"city\": \"Rome\"}"}}]`},
					[3]string{"null", "null", `[{"id":"call_2","index":1,"type":"function","function":{"name":"time","arguments":"{}"}}]`}), "tool_calls"
			}
			for i, d := range deltas {
				events(w, fmt.Sprintf(`{"choices":[{"index":0,"delta":{"role":null,"content":%s,"reasoning_content":%s,"tool_calls":%s},"logprobs":null,"finish_reason":null,"matched_stop":null}],"usage":{"prompt_tokens":%d,"completion_tokens":%d,"prompt_tokens_details":null}}`, d[0], d[1], d[2], prompt, i))
			}
			events(w, `{"choices":[{"index":0,"delta":{"role":null,"content":null,"reasoning_content":null,"tool_calls":null},"logprobs":null,"finish_reason":"`+finish+`","matched_stop":151645}],"usage":null}`,
				fmt.Sprintf(`{"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":7,"prompt_tokens_details":{"cached_tokens":2},"reasoning_tokens":2}}`, prompt), "[DONE]")
		},
	}
}

// lmStudio follows its documentation: tool_choice is only a word, and the usage comes at the end.
func lmStudio() routes {
	return routes{
		"/":          fixed(`{"error":"Unexpected endpoint or method."}`),
		"/v1/models": fixed(`{"object":"list","data":[{"id":"Qwen/Qwen3-32B","object":"model","owned_by":"organization_owner"},{"id":"nomic@f16","object":"model","owned_by":"organization_owner"}]}`),
		"/api/v1/models": fixed(`{"models":[{"type":"llm","key":"Qwen/Qwen3-32B","architecture":"qwen3","quantization":{"name":"Q4_K_M","bits_per_weight":4},"size_bytes":9,"max_context_length":262144,
			"loaded_instances":[{"id":"Qwen/Qwen3-32B","config":{"context_length":100,"parallel":3}}],"capabilities":{"vision":true,"trained_for_tool_use":true,"reasoning":{"allowed_options":["off","on"],"default":"on"}}},
			{"type":"embedding","key":"nomic@f16","quantization":null,"params_string":null,"loaded_instances":[],"max_context_length":2048}]}`),
		"/v1/chat/completions": func(w http.ResponseWriter, body object) {
			if _, named := body["tool_choice"].(object); named {
				http.Error(w, `{"error":"Invalid tool_choice"}`, http.StatusBadRequest)
				return
			}
			deltas, finish := []string{`{"role":"assistant","reasoning_content":"Let me see."}`, `{"content":"It is"}`, `{"content":" sunny"}`}, "stop"
			if body["tools"] != nil {
				deltas, finish = append(deltas[:1], `{"tool_calls":[{"index":0,"id":"814890118","type":"function","function":{"name":"weather","arguments":""}}]}`,
					`{"tool_calls":[{"index":0,"function":{"arguments":"{\"city\": \"Rome\"}"}}]}`, `{"tool_calls":[{"index":1,"id":"2","type":"function","function":{"name":"time","arguments":""}}]}`), "tool_calls"
			}
			for _, d := range deltas {
				events(w, `{"choices":[{"index":0,"delta":`+d+`,"logprobs":null,"finish_reason":null}]}`)
			}
			events(w, `{"choices":[{"index":0,"delta":{},"finish_reason":"`+finish+`"}]}`, fmt.Sprintf(`{"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":7}}`, words(body)), "[DONE]")
		},
	}
}

// ollama has one model with tools and images, and answers /api/chat with lines.
func ollama(lines ...string) routes {
	return routes{
		"/":          fixed("Ollama is running"),
		"/v1/models": fixed(`{"object":"list","data":[{"id":"m:latest","owned_by":"library"}]}`),
		"/api/tags":  fixed(`{"models":[{"name":"m:latest","digest":"c9","size":5,"details":{"family":"llama"}}]}`),
		"/api/ps":    fixed(`{"models":[]}`),
		"/api/show":  fixed(`{"capabilities":["completion","tools","vision"],"model_info":{"llama.context_length":131072}}`),
		"/api/chat":  fixed(strings.Join(lines, "\n") + "\n" + `{"message":{"role":"assistant","content":""},"done":true,"done_reason":"stop","prompt_eval_count":4,"eval_count":7}` + "\n"),
	}
}
