package api

import (
	"math"
	"time"

	"tandem/node/api/internal/rawjson"
)

// llama-server's own generation routes, POST /completion and POST /infill.
var (
	llamaCompletion = llamaDialect("llama_completion", decodeLlamaCompletion)
	llamaInfill     = llamaDialect("llama_infill", decodeLlamaInfill)
)

func llamaDialect(endpoint string, decode func([]byte) (*call, error)) dialect {
	return dialect{endpoint: endpoint, idPrefix: "cmpl-", decode: decode, refuse: refuseOpenAI,
		media: "text/event-stream", stream: newLlamaStream, whole: wholeLlama}
}

// llamaOutput holds the options that shape the response of these routes.
type llamaOutput struct {
	fields      []string // response_fields; nil: all
	prefillOnly bool     // n_predict is 0: the one token that the engine samples is discarded
}

func decodeLlamaCompletion(body []byte) (*call, error) {
	o := decodeBody(body)
	c := &call{}
	c.Prompts = o.inputs("prompt", MaxSequences, true)
	o.llamaCommon(c)
	return c, o.err
}

func decodeLlamaInfill(body []byte) (*call, error) {
	o := decodeBody(body)
	p := Prompt{Infill: true, Plain: true}
	if !o.text("input_prefix", &p.Text, MaxBody) {
		o.bad("input_prefix", "is required")
	}
	if !o.text("input_suffix", &p.Suffix, MaxBody) {
		o.bad("input_suffix", "is required")
	}
	if line := ""; o.text("prompt", &line, MaxBody) {
		p.Text += line // editors send the current line up to the cursor here
	}
	extra, _ := o.list("input_extra", MaxParts)
	for i, raw := range extra {
		chunk, file := o.object(at("input_extra", i), raw), InfillFile{Name: "tmp"}
		if !chunk.text("text", &file.Text, MaxBody) {
			chunk.bad("text", "is required")
		}
		chunk.text("filename", &file.Name, MaxPullRef)
		chunk.rest()
		p.Files = append(p.Files, file)
	}
	c := &call{Request: Request{Prompts: []Prompt{p}, Truncate: true}}
	o.llamaCommon(c)
	return c, o.err
}

// llamaCommon reads everything but the prompt.
func (o *object) llamaCommon(c *call) {
	o.lenient = true
	c.llama = &llamaOutput{}
	c.Model = o.optionalModel()
	c.echoPrompts()
	c.N = 1
	o.integer("n", &c.N, 1, MaxChoices)
	o.integer("n_cmpl", &c.N, 1, MaxChoices)
	c.answers = c.N
	o.limitSequences(c)

	limit := -1
	o.tokenCount("max_tokens", &limit, -1)
	o.tokenCount("n_predict", &limit, -1)
	if limit >= 0 {
		c.MaxTokens, c.llama.prefillOnly = max(limit, 1), limit == 0
	}
	o.llamaSampling(c)
	c.Stop = o.stops("stop")
	c.Format = o.responseFormat()
	c.KeepAlive = o.keepAlive()
	o.diskCache(c)
	o.flag("stream", &c.stream)
	o.flag("return_tokens", &c.ReturnTokens)
	c.ReturnTokens = c.ReturnTokens || c.stream
	fields, _ := o.list("response_fields", MaxMembers)
	for i, raw := range fields {
		if raw[0] != '"' {
			o.wrong(at("response_fields", i), raw, "a string")
			break
		}
		c.llama.fields = append(c.llama.fields, rawjson.Unquote(raw))
	}
	o.llamaHints(c)
	o.unsupported("lora", "adapters belong to a model; create one with an ADAPTER line in its Modelfile", "[]")
	o.unsupported("image_data", "images are not supported", "[]")
	o.unsupported("grammar_lazy", "is not supported: a grammar applies from the first token", "false")
	o.unsupported("cache_salt", "is not accepted: the server derives it from the API key")
	o.finish(c)
}

func (o *object) llamaSampling(c *call) {
	c.Sampling = llamaDefaults()
	s := &c.Sampling
	o.sampling(s)
	if o.ollamaSeed(s); s.Seed != nil && *s.Seed == math.MaxUint32 {
		s.Seed = nil // -1 as llama-server reports it
	}
	top := 0
	if o.integer("n_probs", &top, 0, MaxTokens); top == 0 {
		o.take("post_sampling_probs")
		return
	}
	if top > MaxTopLogprobs {
		o.warn("n_probs: %d is out of range, using %d", top, MaxTopLogprobs)
	}
	s.TopLogprobs, c.logprobs = min(top, MaxTopLogprobs), true
	o.unsupported("post_sampling_probs", "only probabilities before sampling are reported", "false")
}

// lineLimits reads the fields with which editors keep a suggestion short. Negative values mean none.
func (o *object) lineLimits(c *call) {
	read := func(name string) (n int) {
		o.tolerate(name, func() { o.integer(name, &n, math.MinInt32, math.MaxInt32) })
		return max(n, 0)
	}
	c.MinIndent = read("n_indent")
	c.DecodeTime = time.Duration(read("t_max_predict_ms")) * time.Millisecond
}

// llamaHints accepts llama-server's tuning fields, which its clients also send to the OpenAI
// routes.
func (o *object) llamaHints(c *call) {
	o.lineLimits(c)
	if raw := o.take("return_progress"); raw != nil {
		c.progress = !isOneOf(raw, []string{"0", "-1", "false"})
	}
	if raw := o.take("cache_prompt"); raw != nil {
		c.NoReuse = isOneOf(raw, []string{"0", "false"})
	}
	o.ignored("n_cache_reuse", alwaysCached, "0")
	o.ignored("id_slot", alwaysCached, "-1")
	o.ignored("samplers", "the sampler order is fixed", "[]")
	for _, name := range []string{"dry_multiplier", "xtc_probability", "dynatemp_range", "top_n_sigma"} {
		o.ignored(name, "no such sampler, so the output differs from llama-server's", "0", "-1", "false")
	}
	for _, name := range []string{"min_keep", "t_max_prompt_ms", "n_keep", "n_discard", "timings_per_token"} {
		o.ignored(name, notImplemented, "0", "-1", "false")
	}
	// These only tune samplers that the fields above turn on.
	for _, name := range []string{"dry_base", "dry_allowed_length", "dry_penalty_last_n", "dry_sequence_breakers", "xtc_threshold", "dynatemp_exponent"} {
		o.take(name)
	}
}
