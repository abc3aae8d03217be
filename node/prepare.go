package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/grammar"
)

// buildPrompts fills the plan with the tokens of the request's prompts.
func buildPrompts(ctx context.Context, model *reader, r *api.Request, p *plan) error {
	if r.Messages != nil {
		return renderChat(ctx, model.vocab, model.template(r), r, p)
	}
	return tokenizePrompts(model.vocab, r.Prompts, p)
}

// renderChat turns messages into the tokens of one prompt. Plain segments hold
// text of users that looks like control tokens: they are tokenised as text.
func renderChat(ctx context.Context, vocab engine.Vocab, template *chat.Template, r *api.Request, p *plan) error {
	prompt, err := template.Render(ctx, chat.Input{Messages: r.Messages, Tools: r.Tools, Choice: r.ToolChoice, Args: r.TemplateArgs, Think: r.Think,
		Now: time.Now(), AddGenerationPrompt: true, Continue: r.Continue})
	if err != nil {
		return err
	}
	p.thinkOpen, p.warnings = prompt.ThinkOpen, append(p.warnings, prompt.Warnings...)
	var tokens []engine.Token
	if vocab.AddBOS() && !prompt.HasBOS {
		tokens = append(tokens, vocab.BOS())
	}
	text, err := tokenizeSegments(vocab, prompt.Segments)
	p.prompts = append(p.prompts, append(tokens, text...))
	return err
}

func tokenizeSegments(vocab engine.Vocab, segments []chat.Segment) (tokens []engine.Token, err error) {
	for _, s := range segments {
		part, err := vocab.Tokenize(s.Text, !s.Plain)
		if err != nil {
			return nil, err
		}
		tokens = append(tokens, part...)
	}
	return tokens, nil
}

// fieldOf is what the endpoint of a request calls a field.
func fieldOf(r *api.Request, name string) string {
	other := map[string]map[string]string{
		"messages":  {"think": "thinking.type", "response_format": "output_config.format"},
		"responses": {"think": "reasoning.effort", "response_format": "text.format"},
	}[r.Endpoint][name]
	if other != "" {
		return other
	}
	return name
}

// checkModel refuses what a model cannot do at all.
func checkModel(model *reader, r *api.Request) error {
	if model.pooled {
		return errNoText(r.Model)
	}
	if r.Endpoint != "messages" && thinksInVain(model, r) {
		name, off := fieldOf(r, "think"), "false"
		if r.Endpoint == "responses" {
			off = "none"
		}
		return api.BadRequest(name, "%s: model %q cannot think; allowed: %s", name, r.Model, off)
	}
	return nil
}

// concessions are what clients in wide use ask of every model, and do without: the answer
// says so instead of a refusal.
func concessions(model *reader, room int, r *api.Request) (warnings []string) {
	if r.Context > room {
		warnings = append(warnings, fmt.Sprintf("num_ctx: %d is more than the context of %d tokens, which holds; start a node with --ctx %d to allow that", r.Context, room, r.Context))
	}
	if r.Endpoint == "messages" && thinksInVain(model, r) {
		warnings = append(warnings, fmt.Sprintf("thinking: model %q has no thoughts", r.Model))
	}
	return warnings
}

// thinksInVain tells whether thoughts are wanted of a model that has none.
func thinksInVain(model *reader, r *api.Request) bool {
	if r.Messages == nil || r.Think == nil || !*r.Think {
		return false
	}
	caps := model.template(r).Capabilities()
	return !caps.Thinking && !caps.Reasoning
}

// tokenizePrompts takes raw prompts as they are: text with its control tokens,
// after a BOS token where the model wants one, or token ids.
func tokenizePrompts(vocab engine.Vocab, prompts []api.Prompt, p *plan) error {
	for _, prompt := range prompts {
		tokens := prompt.Tokens
		var err error
		switch {
		case tokens != nil:
		case prompt.Suffix != "":
			tokens, err = infill(vocab, prompt)
		default:
			if tokens, err = vocab.Tokenize(prompt.Text, !prompt.Plain); err == nil && vocab.AddBOS() {
				tokens = append([]engine.Token{vocab.BOS()}, tokens...)
			}
		}
		if err != nil {
			return err
		}
		if len(tokens) == 0 {
			return api.BadRequest("prompt", "prompt: it is empty, and this model has no token to begin a text with; allowed: at least one token")
		}
		p.prompts = append(p.prompts, tokens)
	}
	return nil
}

// infill puts prefix and suffix around the place to be filled, if the model has
// been trained for that, after a BOS token where the model wants one.
func infill(vocab engine.Vocab, prompt api.Prompt) ([]engine.Token, error) {
	pre, suf, mid, ok := vocab.Infill()
	if !ok {
		return nil, api.BadRequest("suffix", "suffix: this model has no tokens for filling in the middle; allowed: none")
	}
	prefix, err := vocab.Tokenize(prompt.Text, false)
	if err != nil {
		return nil, err
	}
	suffix, err := vocab.Tokenize(prompt.Suffix, false)
	if err != nil {
		return nil, err
	}
	var tokens []engine.Token
	if vocab.AddBOS() {
		tokens = append(tokens, vocab.BOS())
	}
	tokens = append(append(tokens, pre), prefix...)
	tokens = append(append(tokens, suf), suffix...)
	return append(tokens, mid), nil
}

// constrain turns the wanted format and the tools into one grammar: with tools that may
// be called, an answer is calls or has the format.
func constrain(template *chat.Template, r *api.Request, p *plan) error {
	s, text := &p.sampling, jsonText(r.Format)
	tools := r.Messages != nil && len(r.Tools) > 0 && r.ToolChoice.Mode != "none"
	var err error
	switch {
	case tools && r.Format.Grammar != "":
		return api.BadRequest("grammar", "grammar: it cannot be combined with tools; allowed: a JSON Schema, or tool_choice none")
	case tools:
		s.Grammar, s.Triggers, err = template.ToolGrammar(r.Tools, r.ToolChoice, r.ParallelToolCalls, p.thinkOpen, text)
	case r.Format.Grammar != "":
		s.Grammar, err = r.Format.Grammar, grammar.Check(r.Format.Grammar)
		if p.thinkOpen {
			s.Triggers = []string{template.AfterThoughts()}
		}
	case text != nil:
		s.Grammar, err = jsonGrammar(template, r, p.thinkOpen, text)
	}
	return err
}

// jsonText adds the rule for the text of an answer in JSON; nil: any text will do.
func jsonText(f api.Format) func(*grammar.Builder) (string, error) {
	switch {
	case f.JSON:
		return func(b *grammar.Builder) (string, error) { return b.JSONObject(), nil }
	case f.Schema != nil:
		return func(b *grammar.Builder) (string, error) { return b.Schema(f.Schema) }
	}
	return nil
}

// jsonGrammar is the grammar of an answer in JSON. A chat model may think first.
func jsonGrammar(template *chat.Template, r *api.Request, thinkOpen bool, text func(*grammar.Builder) (string, error)) (string, error) {
	b, prefix := grammar.NewBuilder(), ""
	if r.Messages != nil {
		prefix = template.ReasoningPrefix(b, thinkOpen)
	}
	rule, err := text(b)
	if err != nil {
		return "", err
	}
	return b.Grammar(prefix + rule)
}

// parserOptions is what the parser of answers has to know of a request.
func parserOptions(r *api.Request, p *plan) chat.ParserOptions {
	return chat.ParserOptions{Tools: r.Tools, Choice: r.ToolChoice, Parallel: r.ParallelToolCalls, ThinkOpen: p.thinkOpen, Continue: r.Continue, Source: rand.NewPCG(rand.Uint64(), rand.Uint64())}
}
