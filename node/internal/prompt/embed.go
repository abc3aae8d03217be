package prompt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/contract"
)

// FitInputs tokenizes the inputs and ends each as the model expects. It refuses the first
// that is too long, or truncates those and counts them if the client asked for that.
func FitInputs(ctx context.Context, vocab engine.Vocab, limit int, r *contract.EmbedRequest, p *Plan) (truncated int, err error) {
	remedy := "; shorten it, or use /api/embed, which truncates by default (in Open WebUI: the embedding engine Ollama, or a smaller chunk size)"
	if r.TruncateField {
		remedy = "; shorten it, or set truncate to true, which cuts its end (some clients send false by default)"
	}
	end, hasEnd := vocab.TextEnd()
	if hasEnd {
		limit--
	}
	if limit < 1 {
		return 0, contract.BadRequest("options.num_ctx", "options.num_ctx: %d is too small: any input after truncation exceeds maximum context length; allowed: 2 or more", r.Context)
	}
	for i, input := range r.Inputs {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		if err := checkTokenIDs(vocab, "input", input.Tokens); err != nil {
			return 0, err
		}
		if foreignTokens(vocab, input.Tokens) {
			return 0, contract.BadRequest("input", "input %d has token ids that this model's tokenizer does not produce; send text", r.First+i)
		}
		if read, estimate := scanOverflow(vocab, limit, input.Text); estimate > 0 {
			if !r.Truncate {
				return 0, errInputTooLong("input", "input %d has about %d tokens, but the model takes %d"+remedy, r.First+i, estimate, limit)
			}
			input.Text = input.Text[:read]
		}
		if err := tokenizePrompts(vocab, []contract.Prompt{input}, p); err != nil {
			return 0, err
		}
		if tokens := p.Prompts[i]; len(tokens) > limit {
			if !r.Truncate {
				return 0, errInputTooLong("input", "input %d has %d tokens, but the model takes %d"+remedy, r.First+i, len(tokens), limit)
			}
			p.Prompts[i] = tokens[:limit]
			truncated++
		}
		if hasEnd && !slices.Contains(p.Prompts[i], end) {
			p.Prompts[i] = append(slices.Clip(p.Prompts[i]), end)
		}
	}
	return truncated, nil
}

// errInputTooLong is context_length_exceeded for an input to embed or rerank.
func errInputTooLong(field, format string, args ...any) error {
	e := contract.ContextExceeded(0, 0)
	e.Param, e.Message = field, fmt.Sprintf(format, args...)
	return e
}

// RerankPairs makes one prompt of the query and each document. It refuses the first that is too
// long, or truncates those and counts them if the client asked for that.
func RerankPairs(ctx context.Context, vocab engine.Vocab, format *Format, limit int, r *contract.RerankRequest, p *Plan) (truncated int, err error) {
	const remedy = "; shorten it, set max_tokens_per_doc, or set truncate to true, which is the default of /v2/rerank (in Open WebUI: the URL of the external reranker)"
	join, err := joiner(vocab, format, r.Query)
	if err != nil {
		return 0, err
	}
	head, tail, err := pairFrame(join)
	if err != nil {
		return 0, err
	}
	frame, cutAt := head+len(tail), 0 // 0: no pair is cut
	if frame >= limit {
		return 0, errInputTooLong("query", "the query and its template have %d tokens, but the model takes %d with a document; shorten it", frame, limit)
	}
	if r.Truncate {
		cutAt = limit
	}
	if r.DocumentTokens > 0 && frame+r.DocumentTokens <= limit {
		cutAt = frame + r.DocumentTokens
	}
	for i, document := range r.Documents {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		if read, estimate := scanOverflow(vocab, limit, document); estimate > 0 {
			if cutAt == 0 {
				return 0, errInputTooLong("documents", "document %d has about %d tokens, but the model takes %d"+remedy, r.First+i, estimate, limit)
			}
			document = document[:read]
		}
		tokens, err := join(document)
		switch {
		case err != nil:
			return 0, err
		case cutAt > 0 && len(tokens) > cutAt:
			tokens = slices.Concat(tokens[:cutAt-len(tail)], tail)
			truncated++
		case len(tokens) > limit:
			return 0, errInputTooLong("documents", "document %d and the query have %d tokens, but the model takes %d"+remedy, r.First+i, len(tokens), limit)
		}
		p.Prompts = append(p.Prompts, tokens)
	}
	return truncated, nil
}

// pairFrame finds what surrounds every document, by comparing the prompts of two: the number of
// tokens before it, and the tokens after it. A reranker reads its score at those, so a cut keeps them.
func pairFrame(join func(document string) ([]engine.Token, error)) (head int, tail []engine.Token, err error) {
	a, errA := join("a")
	b, errB := join("b")
	empty, errEmpty := join("")
	if err := cmp.Or(errA, errB, errEmpty); err != nil {
		return 0, nil, err
	}
	if slices.Equal(a, b) { // both letters are unknown to the vocabulary
		b = empty
	}
	shorter, end := min(len(a), len(b)), 0
	for head < shorter && a[head] == b[head] {
		head++
	}
	for head+end < shorter && a[len(a)-1-end] == b[len(b)-1-end] {
		end++
	}
	return head, a[len(a)-end:], nil
}

// joiner puts documents behind a query as the model has learned it: by the template in
// its file, else with the tokens that its vocabulary has for two texts.
func joiner(vocab engine.Vocab, format *Format, query string) (func(document string) ([]engine.Token, error), error) {
	if format == nil {
		return nil, errors.New("the model is being unloaded; try again")
	}
	if format.rerank != "" {
		return func(document string) ([]engine.Token, error) {
			segments, err := format.plain.Pair(format.rerank, query, document)
			if err != nil {
				return nil, err
			}
			return tokenizeSegments(vocab, segments)
		}, nil
	}
	head, err := vocab.Tokenize(query, false)
	if err != nil {
		return nil, err
	}
	if vocab.AddBOS() {
		head = append([]engine.Token{vocab.BOS()}, head...)
	}
	head = append(head, vocab.PairBreak()...)
	return func(document string) ([]engine.Token, error) {
		tokens, err := vocab.Tokenize(document, false)
		if end, ok := vocab.TextEnd(); ok {
			tokens = append(tokens, end)
		}
		for i := range tokens {
			tokens[i] += format.second
		}
		return slices.Concat(head, tokens), err
	}, nil
}
