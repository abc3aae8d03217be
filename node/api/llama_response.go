package api

import (
	"encoding/json"
	"math"
	"strings"
	"time"

	"tandem/node/api/internal/rawjson"
)

// wholeLlama is one result, or an array of them for several prompts or choices.
func wholeLlama(c *call, a Accepted, choices []choice, res Result) any {
	results := make([]map[string]any, len(choices))
	for i := range choices {
		results[i] = llamaResult(c, a, choices, i, res)
	}
	if len(results) == 1 {
		return results[0]
	}
	return results
}

// llamaResult is the final object of one choice. In a stream its text was already sent.
func llamaResult(c *call, a Accepted, choices []choice, index int, res Result) map[string]any {
	out := &choices[index]
	if c.llama.prefillOnly {
		out = &choice{finish: Finish{Reason: string(OutcomeLength)}}
	}
	prompt := choices[index-index%c.N].finish.Usage // counted with the first choice of a prompt
	predicted, stopType := out.finish.Usage.CompletionTokens, llamaStopType(out.finish)
	contextFull := stopType == "limit" && predicted != c.MaxTokens && !c.llama.prefillOnly && !out.finish.LineLimit
	timings := map[string]any{"cache_n": prompt.CachedTokens}
	addTimings(timings, "prompt", prompt.PromptTokens-prompt.CachedTokens, res.Prefill)
	addTimings(timings, "predicted", predicted, res.Decode)
	if res.DraftTokens > 0 {
		timings["draft_n"], timings["draft_n_accepted"] = res.DraftTokens, res.AcceptedTokens
	}
	result := map[string]any{
		"index": index, "id_slot": -1, "model": a.Model, "prompt": c.echo[index/c.N],
		"content": "", "tokens": append([]int32{}, out.tokens...), "has_new_line": strings.Contains(out.content.String(), "\n"),
		"stop": true, "stop_type": stopType, "stopping_word": out.finish.Stop, "truncated": contextFull || a.Truncated > 0,
		"tokens_evaluated": prompt.PromptTokens, "tokens_cached": prompt.CachedTokens, "tokens_predicted": predicted,
		"generation_settings": llamaSettings(c), "timings": timings,
	}
	if !c.stream {
		result["content"] = out.content.String()
		if c.logprobs {
			result["completion_probabilities"] = llamaProbabilities(out.logprobs)
		}
	}
	return selectFields(result, c.llama.fields)
}

func llamaStopType(f Finish) string {
	switch {
	case f.Reason == string(OutcomeLength):
		return "limit"
	case f.Stop != "":
		return "word"
	}
	return "eos"
}

func addTimings(timings map[string]any, phase string, tokens int, d time.Duration) {
	ms, perToken, perSecond := float64(d)/float64(time.Millisecond), 0.0, 0.0
	if tokens > 0 && d > 0 {
		perToken, perSecond = ms/float64(tokens), float64(tokens)/d.Seconds()
	}
	timings[phase+"_n"], timings[phase+"_ms"] = tokens, ms
	timings[phase+"_per_token_ms"], timings[phase+"_per_second"] = perToken, perSecond
}

// llamaSettings are the parameters in effect, under llama-server's names.
func llamaSettings(c *call) map[string]any {
	s, limit, seed := c.Sampling, c.MaxTokens, uint64(math.MaxUint32)
	if limit == 0 {
		limit = -1
	} else if c.llama.prefillOnly {
		limit = 0
	}
	if s.Seed != nil {
		seed = *s.Seed
	}
	return map[string]any{
		"temperature": s.Temperature, "top_k": s.TopK, "top_p": s.TopP, "min_p": s.MinP, "typical_p": s.TypicalP,
		"repeat_penalty": s.RepeatPenalty, "repeat_last_n": s.RepeatLastN, "presence_penalty": s.PresencePenalty, "frequency_penalty": s.FrequencyPenalty,
		"mirostat": s.Mirostat, "mirostat_tau": s.MirostatTau, "mirostat_eta": s.MirostatEta, "seed": seed, "ignore_eos": s.IgnoreEOS,
		"n_predict": limit, "max_tokens": limit, "n_probs": max(s.TopLogprobs, 0), "stop": notNil(c.Stop), "grammar": c.Format.Grammar, "stream": c.stream,
	}
}

// selectFields keeps the given paths, such as "timings/prompt_n", under those names.
func selectFields(result map[string]any, paths []string) map[string]any {
	if paths == nil {
		return result
	}
	selected := map[string]any{}
	for _, path := range paths {
		var value any = result
		for name := range strings.SplitSeq(path, "/") {
			parent, _ := value.(map[string]any)
			value = parent[name]
		}
		if value != nil {
			selected[path] = value
		}
	}
	return selected
}

type llamaProbability struct {
	ID      int32              `json:"id"`
	Token   string             `json:"token"`
	Bytes   json.RawMessage    `json:"bytes"`
	Logprob float64            `json:"logprob"`
	Top     []llamaProbability `json:"top_logprobs,omitempty"`
}

func llamaProbabilities(tokens []TokenLogprob) []llamaProbability {
	out := make([]llamaProbability, len(tokens))
	for i, t := range tokens {
		out[i] = llamaProbability{t.ID, strings.ToValidUTF8(string(t.Bytes), ""), rawjson.AppendBytes(nil, t.Bytes), finiteLogprob(t.Logprob), llamaProbabilities(t.Top)}
	}
	return out
}

// llamaChunk is an event of a stream other than the last of a choice.
type llamaChunk struct {
	Index         int                `json:"index"`
	Content       string             `json:"content"`
	Tokens        []int32            `json:"tokens"`
	Stop          bool               `json:"stop"`
	Predicted     int                `json:"tokens_predicted"`
	Evaluated     int                `json:"tokens_evaluated"` // of all prompts
	Slot          int                `json:"id_slot"`
	Probabilities []llamaProbability `json:"completion_probabilities,omitempty"`
}

// llamaStream encodes the events of /completion and /infill. There is no [DONE].
type llamaStream struct {
	call     *call
	accepted Accepted
	choices  []choice
}

func newLlamaStream(c *call, a Accepted) encoder {
	return &llamaStream{call: c, accepted: a, choices: make([]choice, len(c.Prompts)*c.N)}
}

func (s *llamaStream) accept(a Accepted) { s.accepted = a }

func (s *llamaStream) blank(b []byte) []byte {
	return appendLlamaEvent(b, llamaChunk{Tokens: []int32{}, Evaluated: s.accepted.PromptTokens, Slot: -1})
}

func (s *llamaStream) delta(b []byte, index int, d *Delta) []byte {
	if s.call.llama.prefillOnly {
		return b
	}
	out := &s.choices[index]
	out.content.WriteString(d.Content)
	out.finish.Usage.CompletionTokens += len(d.Tokens)
	return appendLlamaEvent(b, llamaChunk{Index: index, Content: d.Content, Tokens: append([]int32{}, d.Tokens...),
		Predicted: out.finish.Usage.CompletionTokens, Evaluated: s.accepted.PromptTokens, Slot: -1, Probabilities: llamaProbabilities(d.Logprobs)})
}

// finish leaves the final event to end, which knows the timings.
func (s *llamaStream) finish(b []byte, index int, f Finish) []byte {
	s.choices[index].finish = f
	return b
}

func (s *llamaStream) end(b []byte, res Result) []byte {
	for i := range s.choices {
		b = appendLlamaEvent(b, llamaResult(s.call, s.accepted, s.choices, i, res))
	}
	return b
}

func (s *llamaStream) fail(b []byte, e *Error) []byte { return appendLlamaEvent(b, shapeOpenAI(e)) }

func appendLlamaEvent(b []byte, event any) []byte {
	line, _ := marshal(event) // finite numbers and strings only
	return append(append(append(b, "data: "...), line...), '\n')
}
