package prompt

import (
	"slices"
	"strings"

	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/internal/contract"
)

// Thinks reports whether a model reasons, from the template of its GGUF and the TEMPLATE of its
// Modelfile. Either may be empty. Format uses the one that reasons.
func Thinks(source, modelfile string) bool {
	if chat.IsJinja(modelfile) {
		return Thinks(modelfile, "")
	}
	t, err := chat.Parse(source, chat.Options{})
	if err == nil && !reasons(t) && modelfile != "" {
		t, err = t.WithGoTemplate(modelfile)
	}
	return err == nil && reasons(t)
}

func reasons(t *chat.Template) bool {
	caps := t.Capabilities()
	return caps.Thinking || caps.Reasoning
}

// limitReasoning adds the request's reasoning budget to the plan, unless it cannot matter.
// Agents send one just below max_tokens, which must not keep them from older nodes.
func limitReasoning(model *Model, r *contract.Request, p *Plan) {
	if r.ThinkBudget == nil || *r.ThinkBudget < 0 || r.Continue {
		return
	}
	markup := model.Template(r).ReasoningMarkup()
	if off := r.Messages != nil && r.Think != nil && !*r.Think; off && markup.Final == "" {
		return // models with channels reason regardless
	}
	if *r.ThinkBudget == 0 && r.Messages != nil && !p.thinkOpen {
		markup.Close = markup.Empty
	}
	b := &engine.ReasoningBudget{Tokens: *r.ThinkBudget, Inside: p.thinkOpen, Open: markup.Open, End: markup.End,
		Close: closingTokens(model.Vocab, markup.Close, markup.End), Final: closingTokens(model.Vocab, markup.Final, markup.End)}
	shortest := slices.MinFunc(p.Prompts, func(a, b []engine.Token) int { return len(a) - len(b) })
	switch {
	case b.Tokens+len(b.Close) >= MinLimit(r.MaxTokens, p.limit-len(shortest)): // no answer could follow
	case b.Close == nil:
		p.Warnings = append(p.Warnings, "the reasoning budget is not enforced: the model's vocabulary cannot continue after "+markup.End)
	default:
		p.Sampling.ReasoningBudget = b
	}
}

// closingTokens tokenizes markup; nil if the tokens do not spell the end tag, or end the response.
func closingTokens(vocab engine.Vocab, markup, end string) []engine.Token {
	tokens, err := vocab.Tokenize(markup, true)
	var text strings.Builder
	for _, t := range tokens {
		text.Write(vocab.Piece(t, true))
	}
	if err != nil || !strings.Contains(text.String(), end) || slices.ContainsFunc(tokens, vocab.IsEOG) {
		return nil
	}
	return tokens
}
