package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"strings"
	"time"

	"tandem/node/internal/contract"
)

// ollamaRequest has the fields of all routes that load a model. A load with another num_ctx would
// be repeated by the next request.
func ollamaRequest(m *Model, keepAlive *time.Duration, context int) (body, options object) {
	options = object{}
	body = object{"model": m.id, "options": options}
	if keepAlive != nil {
		body["keep_alive"] = keepAlive.String()
	}
	if context > 0 {
		options["num_ctx"] = context
	}
	return body, options
}

// load loads or unloads a model of Ollama. Other servers decide that themselves.
func (c *Client) load(ctx context.Context, m *Model, r *contract.Request) error {
	if m.Kind != Ollama {
		if r.KeepAlive != nil && *r.KeepAlive == 0 {
			return c.unsupported(m, "keep_alive", "unloading a model through tandem")
		}
		return nil
	}
	body, _ := ollamaRequest(m, r.KeepAlive, r.Context)
	path := "/api/generate"
	if m.cannot(CapCompletion) {
		path = "/api/embed"
	}
	return c.call(ctx, path, body, refusalMax, new(any))
}

func (g *generation) ollamaBody(choice, maxTokens int) (string, object) {
	body, options := ollamaRequest(g.model, g.KeepAlive, g.Context)
	body["truncate"], body["shift"] = false, false // it would do both without telling
	g.sampling(options, choice)
	if maxTokens > 0 {
		options["num_predict"] = maxTokens
	}
	if top := g.Sampling.TopLogprobs; top >= 0 {
		body["logprobs"], body["top_logprobs"] = true, top
	}
	if g.Format.JSON {
		body["format"] = "json"
	} else if g.Format.Schema != nil {
		body["format"] = g.Format.Schema
	}
	if len(g.Prompts) > 0 {
		p := g.Prompts[choice/g.N]
		body["prompt"], body["suffix"], body["raw"] = p.Text, p.Suffix, p.Suffix == ""
		return "/api/generate", body
	}
	if level := commonEfforts[g.effort()]; level != "" && g.Think != nil && g.model.Family == "gptoss" { // older versions refuse a level for others
		body["think"] = level
	} else if g.Think != nil {
		body["think"] = *g.Think
	}
	if g.ThinkBudget != nil {
		g.ignore("the reasoning budget")
	}
	for name := range g.TemplateArgs {
		if name != "reasoning_effort" && name != "enable_thinking" {
			g.ignore("chat_template_kwargs")
		}
	}
	if len(g.Tools) > 0 {
		body["tools"] = toolsJSON(g.Tools)
	}
	body["messages"] = g.ollamaMessages()
	return "/api/chat", body
}

type ollamaMessage struct {
	Role       string       `json:"role"`
	Content    string       `json:"content"`
	Thinking   string       `json:"thinking,omitempty"`
	Images     [][]byte     `json:"images,omitempty"`
	ToolCalls  []ollamaCall `json:"tool_calls,omitempty"`
	ToolName   string       `json:"tool_name,omitempty"`
	ToolCallID string       `json:"tool_call_id,omitempty"`
}

type ollamaCall struct {
	ID       string `json:"id,omitempty"`
	Function struct {
		Name      string          `json:"name"`
		Arguments json.RawMessage `json:"arguments"`
	} `json:"function"`
}

func (g *generation) ollamaMessages() []ollamaMessage {
	out, called := make([]ollamaMessage, len(g.Messages)), map[string]string{}
	for i, m := range g.Messages {
		texts, images := g.splitImages(m)
		out[i] = ollamaMessage{Role: m.Role, Content: strings.Join(texts, ""), Thinking: m.Reasoning, Images: images, ToolCallID: m.ToolCallID}
		if m.Role == "tool" {
			out[i].ToolName = cmp.Or(m.Name, called[m.ToolCallID])
		}
		for _, c := range m.ToolCalls {
			call := ollamaCall{ID: c.ID}
			call.Function.Name, call.Function.Arguments = c.Name, json.RawMessage("{}")
			if isObject(c.Arguments) {
				call.Function.Arguments = json.RawMessage(c.Arguments)
			}
			out[i].ToolCalls, called[c.ID] = append(out[i].ToolCalls, call), c.Name
		}
	}
	return out
}

// parseOllama reads one line of /api/chat or /api/generate.
func (c *Client) parseOllama(line []byte) (*piece, error) {
	if len(bytes.TrimSpace(line)) == 0 {
		return nil, nil
	}
	var e struct {
		Error, Response, Thinking string
		Message                   ollamaMessage
		Logprobs                  []logprob
		Done                      bool
		Reason                    string        `json:"done_reason"`
		Prompt                    int           `json:"prompt_eval_count"`
		Completion                int           `json:"eval_count"`
		Load                      time.Duration `json:"load_duration"`
		Prefill                   time.Duration `json:"prompt_eval_duration"`
		Decode                    time.Duration `json:"eval_duration"`
	}
	if json.Unmarshal(line, &e) != nil {
		return nil, c.failure("sent an invalid event")
	}
	if e.Error != "" {
		return nil, c.refusal(0, line)
	}
	p := &piece{content: e.Response + e.Message.Content, reasoning: e.Thinking + e.Message.Thinking, logprobs: logprobs{Content: e.Logprobs}.tokens(),
		usage: contract.Usage{PromptTokens: e.Prompt, CompletionTokens: e.Completion}, load: e.Load, prefill: e.Prefill, decode: e.Decode}
	if e.Done {
		p.finish = cmp.Or(e.Reason, "stop")
	}
	for _, call := range e.Message.ToolCalls { // each is whole, so each needs an id of its own
		arguments := strings.TrimPrefix(string(call.Function.Arguments), "null")
		p.calls = append(p.calls, contract.ToolCallDelta{ID: cmp.Or(call.ID, "call_"+rand.Text()), Name: call.Function.Name, Arguments: arguments})
	}
	return p, nil
}
