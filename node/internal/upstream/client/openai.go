package client

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/node/chat"
	"tandem/node/internal/contract"
)

type object = map[string]any

func (g *generation) openAIBody(choice, maxTokens int) (string, object) {
	kind, streamOptions := g.model.Kind, object{"include_usage": true}
	body := object{"model": g.model.id, "stream": true, "stream_options": streamOptions}
	g.sampling(body, choice)
	if maxTokens > 0 {
		body["max_tokens"] = maxTokens
	}
	switch kind { // usage in every event, for a response that ends early
	case Llama:
		body["timings_per_token"] = true
	case VLLM, SGLang:
		if streamOptions["continuous_usage_stats"] = true; g.Tenant != "" {
			salt := sha256.Sum256([]byte(g.client.salt + g.Tenant))
			body["cache_salt"] = hex.EncodeToString(salt[:])
		}
	}
	g.openAIFormat(body)
	top := g.Sampling.TopLogprobs
	if len(g.Prompts) > 0 {
		p := g.Prompts[choice/g.N]
		if body["prompt"] = p.Text; p.Tokens != nil {
			body["prompt"] = p.Tokens
		}
		if top >= 0 {
			body["logprobs"] = max(top, 1) // llama-server takes 0 for none
		}
		return "/v1/completions", body
	}
	if top >= 0 {
		body["logprobs"], body["top_logprobs"] = true, max(top, 1)
	}
	body["messages"] = g.openAIMessages()
	if g.Continue && kind.CanContinue() {
		body["continue_final_message"], body["add_generation_prompt"] = true, false
	}
	if len(g.Tools) > 0 {
		body["tools"], body["parallel_tool_calls"], body["tool_choice"] = toolsJSON(g.Tools), g.ParallelToolCalls, cmp.Or(g.ToolChoice.Mode, "auto")
		if g.ToolChoice.Mode == "function" {
			body["tool_choice"] = object{"type": "function", "function": object{"name": g.ToolChoice.Name}}
		}
	}
	g.openAIReasoning(body)
	return "/v1/chat/completions", body
}

func (g *generation) openAIFormat(body object) {
	f, kind := g.Format, g.model.Kind
	if f.JSON && (kind == LMStudio || kind == Llama) {
		f.Schema = json.RawMessage(`{"type":"object"}`)
	}
	switch {
	case f.Schema != nil && kind == Llama && len(g.Prompts) > 0:
		body["json_schema"] = f.Schema
	case f.Schema != nil:
		body["response_format"] = object{"type": "json_schema", "json_schema": object{"name": "response", "schema": f.Schema, "strict": f.Strict}}
	case f.JSON:
		body["response_format"] = object{"type": "json_object"}
	case f.Grammar == "":
	case kind == VLLM:
		body["structured_outputs"] = object{"grammar": f.Grammar}
	case kind == SGLang:
		body["ebnf"] = f.Grammar
	default:
		body["grammar"] = f.Grammar
	}
}

type message struct {
	Role             string     `json:"role"`
	Content          any        `json:"content"`
	Name             string     `json:"name,omitempty"`
	ReasoningContent string     `json:"reasoning_content,omitempty"`
	Reasoning        string     `json:"reasoning,omitempty"` // vLLM's newer name
	ToolCalls        []toolCall `json:"tool_calls,omitempty"`
	ToolCallID       string     `json:"tool_call_id,omitempty"`
}

type toolCall struct {
	Index    int    `json:"index,omitempty"`
	ID       string `json:"id"`
	Type     string `json:"type"`
	Function struct {
		Name      string `json:"name"`
		Arguments string `json:"arguments"`
	} `json:"function"`
}

func (g *generation) openAIMessages() []message {
	out := make([]message, len(g.Messages))
	for i, m := range g.Messages {
		out[i] = message{Role: m.Role, Content: m.Content, Name: m.Name, ReasoningContent: m.Reasoning, ToolCallID: m.ToolCallID}
		if g.model.Kind == VLLM {
			out[i].Reasoning = m.Reasoning
		}
		for _, c := range m.ToolCalls {
			call := toolCall{ID: c.ID, Type: "function"}
			call.Function.Name, call.Function.Arguments = c.Name, cmp.Or(c.Arguments, "{}")
			out[i].ToolCalls = append(out[i].ToolCalls, call)
		}
		if texts, images := g.splitImages(m); images != nil {
			var parts []object
			for k, text := range texts {
				if text != "" {
					parts = append(parts, object{"type": "text", "text": text})
				}
				if k < len(images) { // always as data: the server must fetch nothing for a client
					url := "data:" + http.DetectContentType(images[k]) + ";base64," + base64.StdEncoding.EncodeToString(images[k])
					parts = append(parts, object{"type": "image_url", "image_url": object{"url": url}})
				}
			}
			out[i].Content = parts
		}
	}
	return out
}

// splitImages returns the images of a message and the texts around them, which are one more.
func (g *generation) splitImages(m chat.Message) (texts []string, images [][]byte) {
	rest, from := m.Content, 0
	for len(g.Images) > 0 {
		at := strings.Index(rest[from:], contract.ImageMarkerPrefix)
		if at < 0 {
			break
		}
		at += from
		i := slices.IndexFunc(g.Images, func(image contract.Image) bool { return strings.HasPrefix(rest[at:], image.Marker) })
		if from = at + 1; i >= 0 {
			texts, images = append(texts, rest[:at]), append(images, g.Images[i].Data)
			rest, from = rest[at+len(g.Images[i].Marker):], 0
		}
	}
	return append(texts, rest), images
}

// chunk is an event of /v1/chat/completions or /v1/completions.
type chunk struct {
	Error   json.RawMessage `json:"error"`
	Object  string          `json:"object"`
	Choices []struct {
		Text  string `json:"text"`
		Delta struct {
			Content          string     `json:"content"`
			ReasoningContent string     `json:"reasoning_content"`
			Reasoning        string     `json:"reasoning"`
			ToolCalls        []toolCall `json:"tool_calls"`
		} `json:"delta"`
		Logprobs logprobs `json:"logprobs"`
		Finish   string   `json:"finish_reason"`
	} `json:"choices"`
	Usage struct {
		Prompt        int `json:"prompt_tokens"`
		Completion    int `json:"completion_tokens"`
		Reasoning     int `json:"reasoning_tokens"` // SGLang's
		PromptDetails struct {
			Cached int `json:"cached_tokens"`
		} `json:"prompt_tokens_details"`
		CompletionDetails struct {
			Reasoning int `json:"reasoning_tokens"`
		} `json:"completion_tokens_details"`
	} `json:"usage"`
	Timings struct { // llama-server's
		Cached    int     `json:"cache_n"`
		Computed  int     `json:"prompt_n"`
		Predicted int     `json:"predicted_n"`
		PrefillMs float64 `json:"prompt_ms"`
		DecodeMs  float64 `json:"predicted_ms"`
	} `json:"timings"`
}

// parseOpenAI reads one line of server-sent events; nil if it has no event.
func (c *Client) parseOpenAI(line []byte) (*piece, error) {
	if data, ok := bytes.CutPrefix(line, []byte("error:")); ok { // older versions of llama-server
		return nil, c.refusal(0, data)
	}
	data, ok := bytes.CutPrefix(line, []byte("data:"))
	if data = bytes.TrimSpace(data); !ok || len(data) == 0 || string(data) == "[DONE]" {
		return nil, nil
	}
	var e chunk
	if json.Unmarshal(data, &e) != nil {
		return nil, c.failure("sent an invalid event")
	}
	if e.Object == "error" || e.Error != nil && string(e.Error) != "null" {
		return nil, c.refusal(0, data)
	}
	u, t := &e.Usage, &e.Timings
	p := &piece{prefill: milliseconds(t.PrefillMs), decode: milliseconds(t.DecodeMs), usage: contract.Usage{
		PromptTokens: cmp.Or(u.Prompt, t.Cached+t.Computed), CachedTokens: cmp.Or(u.PromptDetails.Cached, t.Cached),
		CompletionTokens: cmp.Or(u.Completion, t.Predicted), ReasoningTokens: cmp.Or(u.CompletionDetails.Reasoning, u.Reasoning)}}
	if len(e.Choices) == 0 {
		return p, nil
	}
	first := &e.Choices[0]
	if first.Finish == "abort" || first.Finish == "error" {
		return nil, c.failure("aborted the response")
	}
	p.content, p.reasoning = first.Text+first.Delta.Content, cmp.Or(first.Delta.ReasoningContent, first.Delta.Reasoning)
	p.finish, p.logprobs = first.Finish, first.Logprobs.tokens()
	for _, call := range first.Delta.ToolCalls {
		p.calls = append(p.calls, contract.ToolCallDelta{Index: call.Index, ID: call.ID, Name: call.Function.Name, Arguments: call.Function.Arguments})
	}
	return p, nil
}

func milliseconds(ms float64) time.Duration {
	return time.Duration(min(max(ms, 0), 1e9) * float64(time.Millisecond))
}

// logprobs has the shape of chat completions, and the columns of text completions.
type logprobs struct {
	Content  []logprob            `json:"content"`
	Tokens   []string             `json:"tokens"`
	Logprobs []float64            `json:"token_logprobs"`
	Top      []map[string]float64 `json:"top_logprobs"`
}

type logprob struct {
	ID      int32     `json:"id"`
	Token   string    `json:"token"`
	Bytes   []byte    `json:"bytes"`
	Logprob float64   `json:"logprob"`
	Top     []logprob `json:"top_logprobs"`
}

func (l logprob) token() contract.TokenLogprob {
	if len(l.Bytes) == 0 {
		l.Bytes = []byte(l.Token)
	}
	return contract.TokenLogprob{ID: l.ID, Bytes: l.Bytes, Logprob: l.Logprob}
}

func (l logprobs) tokens() (out []contract.TokenLogprob) {
	for i := range min(len(l.Tokens), len(l.Logprobs)) {
		entry := logprob{Token: l.Tokens[i], Logprob: l.Logprobs[i]}
		if i < len(l.Top) {
			for token, value := range l.Top[i] {
				entry.Top = append(entry.Top, logprob{Token: token, Logprob: value})
			}
			slices.SortFunc(entry.Top, func(a, b logprob) int {
				return cmp.Or(cmp.Compare(b.Logprob, a.Logprob), cmp.Compare(a.Token, b.Token))
			})
		}
		l.Content = append(l.Content, entry)
	}
	for _, entry := range l.Content {
		t := entry.token()
		for _, other := range entry.Top {
			t.Top = append(t.Top, other.token())
		}
		out = append(out, t)
	}
	return out
}
