package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"tandem/node/internal/contract"
)

// response is an answer of /v1/responses, and what the first and last events of a
// stream hold.
type response struct {
	ID           string              `json:"id"`
	Object       string              `json:"object"`
	CreatedAt    int64               `json:"created_at"`
	CompletedAt  *int64              `json:"completed_at"`
	Status       string              `json:"status"`
	Background   bool                `json:"background"`
	Error        *responseError      `json:"error"`
	Incomplete   *responseIncomplete `json:"incomplete_details"`
	Instructions json.RawMessage     `json:"instructions"`
	MaxOutput    *int                `json:"max_output_tokens"`
	Model        string              `json:"model"`
	Output       []responseItem      `json:"output"`
	Parallel     bool                `json:"parallel_tool_calls"`
	Previous     *string             `json:"previous_response_id"`
	Reasoning    json.RawMessage     `json:"reasoning"`
	Store        bool                `json:"store"`
	Temperature  float64             `json:"temperature"`
	Text         json.RawMessage     `json:"text"`
	ToolChoice   json.RawMessage     `json:"tool_choice"`
	Tools        json.RawMessage     `json:"tools"`
	TopP         float64             `json:"top_p"`
	Truncation   string              `json:"truncation"`
	Usage        *responseUsage      `json:"usage"`
	User         *string             `json:"user"`
	Metadata     json.RawMessage     `json:"metadata"`

	PresencePenalty  float64 `json:"presence_penalty"`
	FrequencyPenalty float64 `json:"frequency_penalty"`
	TopLogprobs      int     `json:"top_logprobs"`
	MaxToolCalls     *int    `json:"max_tool_calls"` // nil: it limits built-in tools, and there are none
	ServiceTier      string  `json:"service_tier"`
	SafetyID         *string `json:"safety_identifier"`
	CacheKey         *string `json:"prompt_cache_key"`
}

type responseError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

type responseIncomplete struct {
	Reason string `json:"reason"`
}

type responseUsage struct {
	Input        int `json:"input_tokens"`
	InputDetails struct {
		Cached  int `json:"cached_tokens"`
		Written int `json:"cache_write_tokens"` // 0: nothing is charged for that
	} `json:"input_tokens_details"`
	Output        int `json:"output_tokens"`
	OutputDetails struct {
		Reasoning int `json:"reasoning_tokens"`
	} `json:"output_tokens_details"`
	Total int `json:"total_tokens"`
}

// responseItem is an item of output: reasoning, message, or a call of a tool.
type responseItem struct {
	ID        string          `json:"id"`
	Type      string          `json:"type"`
	Status    string          `json:"status"`
	Role      string          `json:"role,omitempty"`
	Summary   *[]struct{}     `json:"summary,omitempty"`
	Content   *[]responsePart `json:"content,omitempty"`
	CallID    string          `json:"call_id,omitempty"`
	Namespace string          `json:"namespace,omitempty"`
	Name      string          `json:"name,omitempty"`
	Execution string          `json:"execution,omitempty"`
	Arguments any             `json:"arguments,omitempty"` // a string; of a tool search, an object
	Input     *string         `json:"input,omitempty"`
}

// responsePart is output_text or reasoning_text.
type responsePart struct {
	Type        string          `json:"type"`
	Text        string          `json:"text"`
	Annotations *[]struct{}     `json:"annotations,omitempty"`
	Logprobs    json.RawMessage `json:"logprobs,omitempty"`
}

// Items have ids made from the answer's, so that nothing has to be remembered.
func (c *call) itemID(prefix string, index int) string {
	return string(appendInt([]byte(prefix+strings.TrimPrefix(c.ID, responsePrefix)+"_"), index))
}

func itemPrefix(kind string) string {
	return map[string]string{"reasoning": "rs_", "message": "msg_", "function_call": "fc_", "custom_tool_call": "ctc_", toolSearchCall: "tsc_"}[kind]
}

func (c *call) reasoningItem(index int, status, text string) responseItem {
	parts := []responsePart{}
	if text != "" {
		parts = append(parts, responsePart{Type: "reasoning_text", Text: text})
	}
	return responseItem{ID: c.itemID("rs_", index), Type: "reasoning", Status: status, Summary: &[]struct{}{}, Content: &parts}
}

func outputText(text string, logprobs []TokenLogprob) responsePart {
	return responsePart{Type: "output_text", Text: text, Annotations: &[]struct{}{}, Logprobs: appendTokens(nil, logprobs)}
}

func (c *call) messageItem(index int, status string, parts ...responsePart) responseItem {
	parts = append([]responsePart{}, parts...)
	return responseItem{ID: c.itemID("msg_", index), Type: "message", Status: status, Role: "assistant", Content: &parts}
}

func (c *call) callItem(index int, status string, t ToolCallDelta) responseItem {
	tool := c.responses.called[t.Name]
	kind := tool.callType()
	item := responseItem{ID: c.itemID(itemPrefix(kind), index), Type: kind, Status: status, CallID: t.ID, Namespace: tool.namespace, Name: tool.name}
	switch {
	case tool.free:
		text := freeText(t.Arguments)
		item.Input = &text
	case tool.search:
		item.Name = ""
		item.Execution = "client"
		item.Arguments = searchArguments(t.Arguments)
	default:
		item.Arguments = t.Arguments
	}
	return item
}

// newResponse is an answer that has just begun.
func newResponse(c *call, a Accepted) *response {
	or := func(raw json.RawMessage, def string) json.RawMessage {
		if raw == nil {
			return json.RawMessage(def)
		}
		return raw
	}
	e := c.responses
	r := &response{ID: c.ID, Object: "response", CreatedAt: created(a), Status: "in_progress", Instructions: or(e.instructions, "null"),
		Output: []responseItem{}, Parallel: c.ParallelToolCalls, Reasoning: echoReasoning(e.reasoning), Text: echoText(e.text),
		ToolChoice: or(e.toolChoice, `"auto"`), Tools: echoTools(e.tools), Truncation: e.truncation, Metadata: or(e.metadata, "{}"),
		TopLogprobs: max(c.Sampling.TopLogprobs, 0), ServiceTier: "default", User: orNull(e.user), SafetyID: orNull(e.safetyID), CacheKey: orNull(e.cacheKey)}
	r.setModel(c, a)
	return r
}

// setModel sets the members that depend on the model and its defaults.
func (r *response) setModel(c *call, a Accepted) {
	r.Model = a.Model
	r.MaxOutput = orNull(c.MaxTokens)
	r.Temperature = c.Sampling.Temperature
	r.TopP = c.Sampling.TopP
	r.PresencePenalty = c.Sampling.PresencePenalty
	r.FrequencyPenalty = c.Sampling.FrequencyPenalty
}

// end completes an answer.
func (r *response) end(f Finish, u Usage) {
	r.Status = "completed"
	if f.Reason == string(OutcomeLength) {
		r.Status, r.Incomplete = "incomplete", &responseIncomplete{"max_output_tokens"}
	}
	if r.Status == "completed" {
		now := time.Now().Unix()
		r.CompletedAt = &now
	}
	r.Usage = &responseUsage{Input: u.PromptTokens, Output: u.CompletionTokens, Total: u.PromptTokens + u.CompletionTokens}
	r.Usage.InputDetails.Cached, r.Usage.OutputDetails.Reasoning = u.CachedTokens, u.ReasoningTokens
}

func wholeResponse(c *call, a Accepted, choices []choice, res Result) any {
	given := onlyChoice(choices)
	r := newResponse(c, a)
	r.end(given.finish, res.Usage)
	if text := given.reasoning.String(); text != "" {
		r.Output = append(r.Output, c.reasoningItem(len(r.Output), "completed", text))
	}
	calls := wholeCalls(given.calls)
	if text := given.content.String(); text != "" || len(calls)+len(r.Output) == 0 {
		logprobs := given.logprobs
		if !c.logprobs {
			logprobs = nil
		}
		r.Output = append(r.Output, c.messageItem(len(r.Output), r.Status, outputText(text, logprobs)))
	}
	for _, t := range calls {
		r.Output = append(r.Output, c.callItem(len(r.Output), "completed", t))
	}
	return r
}

// responsesStream encodes the events of /v1/responses.
type responsesStream struct {
	call     *call
	response *response
	number   int // of the next event
	// Invariant: kind says what item is open, and response.Output has the items that
	// were closed; the open one's index is their number.
	kind     string // the type of the open item; "": none
	text     strings.Builder
	logprobs []TokenLogprob
	tool     ToolCallDelta
	input    freeTextStream // of an open custom tool call
	finished Finish
}

func newResponsesStream(c *call, a Accepted) encoder {
	return &responsesStream{call: c, response: newResponse(c, a)}
}

// responseEvent is the data of an event; which fields are there depends on its type.
type responseEvent struct {
	Type     string          `json:"type"`
	Sequence int             `json:"sequence_number"`
	Response *response       `json:"response,omitempty"`
	ItemID   string          `json:"item_id,omitempty"`
	Output   *int            `json:"output_index,omitempty"`
	Content  *int            `json:"content_index,omitempty"`
	Item     *responseItem   `json:"item,omitempty"`
	Part     *responsePart   `json:"part,omitempty"`
	Delta    *string         `json:"delta,omitempty"`
	Text     *string         `json:"text,omitempty"`
	Name     string          `json:"name,omitempty"`
	Args     *string         `json:"arguments,omitempty"`
	Input    *string         `json:"input,omitempty"`
	Logprobs json.RawMessage `json:"logprobs,omitempty"`
}

func (s *responsesStream) event(b []byte, kind string, e responseEvent) []byte {
	e.Type, e.Sequence = kind, s.number
	s.number++
	return event(b, kind, e)
}

func (s *responsesStream) accept(a Accepted) { s.response.setModel(s.call, a) }

func (s *responsesStream) start(b []byte) []byte {
	b = s.event(b, "response.created", responseEvent{Response: s.response})
	return s.event(b, "response.in_progress", responseEvent{Response: s.response})
}

// alive is an event, because Codex gives up after five minutes without one. It leaves out the
// large parts of the request.
func (s *responsesStream) alive(b []byte) []byte {
	brief := *s.response
	brief.Instructions, brief.Tools = json.RawMessage("null"), json.RawMessage("[]")
	return s.event(b, "response.in_progress", responseEvent{Response: &brief})
}

// at fills in where an event belongs: the open item, and its only part.
func (s *responsesStream) at(part bool, e responseEvent) responseEvent {
	index, first := len(s.response.Output), 0
	e.Output, e.ItemID = &index, s.call.itemID(itemPrefix(s.kind), index)
	if part {
		e.Content = &first
	}
	return e
}

// open closes the item before and opens one.
func (s *responsesStream) open(b []byte, kind string, tool ToolCallDelta) []byte {
	b = s.shut(b, "completed")
	s.kind, s.tool = kind, ToolCallDelta{Index: tool.Index, ID: tool.ID, Name: tool.Name}
	s.text.Reset()
	s.logprobs, s.input = nil, freeTextStream{}
	index := len(s.response.Output)
	var item responseItem
	switch kind {
	case "reasoning":
		item = s.call.reasoningItem(index, "in_progress", "")
	case "message":
		item = s.call.messageItem(index, "in_progress")
	default:
		item = s.call.callItem(index, "in_progress", s.tool)
	}
	b = s.event(b, "response.output_item.added", responseEvent{Output: &index, Item: &item})
	switch kind {
	case "reasoning":
		b = s.event(b, "response.content_part.added", s.at(true, responseEvent{Part: &responsePart{Type: "reasoning_text"}}))
	case "message":
		part := outputText("", nil)
		b = s.event(b, "response.content_part.added", s.at(true, responseEvent{Part: &part}))
	}
	return b
}

// shut closes the open item.
func (s *responsesStream) shut(b []byte, status string) []byte {
	if s.kind == "" {
		return b
	}
	index, text := len(s.response.Output), s.text.String()
	var item responseItem
	switch s.kind {
	case "reasoning":
		item = s.call.reasoningItem(index, status, text)
		b = s.event(b, "response.reasoning_text.done", s.at(true, responseEvent{Text: &text}))
		b = s.event(b, "response.content_part.done", s.at(true, responseEvent{Part: &responsePart{Type: "reasoning_text", Text: text}}))
	case "message":
		part := outputText(text, s.logprobs)
		item = s.call.messageItem(index, status, part)
		b = s.event(b, "response.output_text.done", s.at(true, responseEvent{Text: &text, Logprobs: part.Logprobs}))
		b = s.event(b, "response.content_part.done", s.at(true, responseEvent{Part: &part}))
	case "custom_tool_call": // one that was cut off has no input: Codex would run half of it
		s.tool.Arguments = text
		item = s.call.callItem(index, status, s.tool)
		if rest, ok := strings.CutPrefix(*item.Input, s.input.sent.String()); ok {
			b = s.inputDelta(b, rest)
		}
		b = s.event(b, "response.custom_tool_call_input.done", s.at(false, responseEvent{Input: item.Input}))
	case toolSearchCall: // its arguments have no events
		s.tool.Arguments = text
		item = s.call.callItem(index, status, s.tool)
	default:
		s.tool.Arguments = text
		item = s.call.callItem(index, status, s.tool)
		b = s.event(b, "response.function_call_arguments.done", s.at(false, responseEvent{Name: item.Name, Args: &text}))
	}
	b = s.event(b, "response.output_item.done", responseEvent{Output: &index, Item: &item})
	s.response.Output = append(s.response.Output, item)
	s.kind = ""
	return b
}

func (s *responsesStream) delta(b []byte, _ int, d *Delta) []byte {
	if d.Reasoning != "" {
		if s.kind != "reasoning" {
			b = s.open(b, "reasoning", ToolCallDelta{})
		}
		s.text.WriteString(d.Reasoning)
		b = s.event(b, "response.reasoning_text.delta", s.at(true, responseEvent{Delta: &d.Reasoning}))
	}
	if d.Content != "" {
		if s.kind != "message" {
			b = s.open(b, "message", ToolCallDelta{})
		}
		s.text.WriteString(d.Content)
		logprobs := []TokenLogprob(nil)
		if s.call.logprobs {
			logprobs = d.Logprobs
			s.logprobs = append(s.logprobs, logprobs...)
		}
		b = s.event(b, "response.output_text.delta", s.at(true, responseEvent{Delta: &d.Content, Logprobs: appendTokens(nil, logprobs)}))
	}
	for _, t := range d.ToolCalls {
		if open := s.kind == "function_call" || s.kind == "custom_tool_call" || s.kind == toolSearchCall; !open || s.tool.Index != t.Index {
			b = s.open(b, s.call.responses.called[t.Name].callType(), t)
		}
		s.text.WriteString(t.Arguments)
		if t.Arguments != "" && s.kind == "function_call" {
			b = s.event(b, "response.function_call_arguments.delta", s.at(false, responseEvent{Delta: &t.Arguments}))
		} else if s.kind == "custom_tool_call" {
			b = s.inputDelta(b, s.input.next(s.text.String()))
		}
	}
	return b
}

func (s *responsesStream) inputDelta(b []byte, text string) []byte {
	if text == "" {
		return b
	}
	return s.event(b, "response.custom_tool_call_input.delta", s.at(false, responseEvent{Delta: &text}))
}

// finish closes what is open. An answer without anything is a message without text.
func (s *responsesStream) finish(b []byte, _ int, f Finish) []byte {
	s.finished = f
	if s.kind == "" && len(s.response.Output) == 0 {
		b = s.open(b, "message", ToolCallDelta{})
	}
	status := "completed"
	if f.Reason == string(OutcomeLength) {
		status = "incomplete"
	}
	return s.shut(b, status)
}

func (s *responsesStream) end(b []byte, res Result) []byte {
	s.response.end(s.finished, res.Usage)
	return s.event(b, "response."+s.response.Status, responseEvent{Response: s.response})
}

func (s *responsesStream) fail(b []byte, e *Error) []byte {
	code := "server_error"
	switch {
	case e.Code == contract.CodeContextExceeded:
		code = contract.CodeContextExceeded // Codex then reports a full context
	case e.Status == http.StatusTooManyRequests:
		code = "rate_limit_exceeded"
	case e.Status < 500:
		code = "invalid_prompt"
	}
	s.response.Status, s.response.Error = "failed", &responseError{Code: code, Message: e.Message}
	return s.event(b, "response.failed", responseEvent{Response: s.response})
}
