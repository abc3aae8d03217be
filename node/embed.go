package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/models"
)

// Embed computes one vector of unit length per input, on this node if it has the
// model, else on one that has it.
func (n *Node) Embed(ctx context.Context, r *api.EmbedRequest) (api.EmbedResult, error) {
	whole := *r
	whole.Truncate = false
	return anywhere(ctx, n, r.Model, serviceEmbed, r, &whole, n.embedHere)
}

// anywhere computes numbers of whole texts on this node if it has the model, else on
// one that has it. As for chat, the limit is the largest context in the cluster: only a node
// that has it may refuse or truncate a text. whole is r without truncation.
func anywhere[Q, A any](ctx context.Context, n *Node, model, service string, r, whole *Q, here func(context.Context, models.Model, *Q) (A, error)) (result A, err error) {
	n.running.Add(1)
	defer n.running.Add(-1)
	n.peers.awaitViews(ctx)
	m, err := n.find(model)
	if err != nil {
		return result, refusal(model, err)
	}
	run := func(r *Q, exclude []member.ID) (A, error) {
		if m.here && !slices.Contains(exclude, member.ID(n.id)) {
			return here(ctx, m.Model, r)
		}
		return askNumbers[Q, A](ctx, n, m, service, r, exclude)
	}
	smaller := n.withSmallerEmbedContext(m)
	if len(smaller) > 0 {
		if result, err = run(whole, nil); !exceedsContext(err) {
			return result, refusal(model, err)
		}
	}
	result, err = run(r, smaller)
	return result, n.peers.explainContext(m, (*modelLoad).embedContext, refusal(model, err))
}

// askNumbers forwards a request for embeddings or scores.
func askNumbers[Q, A any](ctx context.Context, n *Node, m target, service string, r *Q, exclude []member.ID) (result A, err error) {
	var a numbersAnswer[A]
	if err := n.ask(ctx, m, service, numbersCall[Q]{Digest: m.Digest, Request: *r}, &a, numbersMax, exclude...); err != nil {
		return result, err
	}
	if a.Refused != nil {
		return result, a.Refused
	}
	if a.Result == nil {
		return result, errors.New("the other node sent no result")
	}
	return *a.Result, nil
}

// numbersMax bounds the numbers that another node may send, in bytes of JSON.
const numbersMax = 64 << 20

// embedHere computes vectors with this node's engine.
func (n *Node) embedHere(ctx context.Context, m models.Model, r *api.EmbedRequest) (api.EmbedResult, error) {
	start := time.Now()
	if m.Info.IsReranker {
		return api.EmbedResult{}, api.BadRequest("model", "model %q ranks documents and makes no embeddings; use /v1/rerank, or another model", r.Model)
	}
	p, truncated := &plan{}, 0
	lease, err := n.acquireEmbedder(ctx, m, r.KeepAlive, func(eng *engine.Engine, limit int) (_ [][]engine.Token, err error) {
		truncated, err = fitInputs(ctx, eng.Vocab(), smallest(r.Context, limit), r, p)
		return p.prompts, err
	})
	if err != nil {
		return api.EmbedResult{}, refusal(r.Model, err)
	}
	defer func() { lease.Release(r.KeepAlive) }()
	vectors, err := lease.Engine().Embed(ctx, p.prompts)
	if err != nil {
		return api.EmbedResult{}, refusal(r.Model, err)
	}
	if r.Dimensions > 0 {
		if vectors, err = shorten(vectors, r.Dimensions); err != nil {
			return api.EmbedResult{}, err
		}
	}
	return api.EmbedResult{Model: m.Name, Vectors: vectors, PromptTokens: p.tokens(), Truncated: truncated, Load: lease.LoadTime(), Total: time.Since(start)}, nil
}

// fitInputs tokenizes the inputs and ends each as the model expects. It refuses the first
// that is too long, or truncates those and counts them if the client asked for that.
func fitInputs(ctx context.Context, vocab engine.Vocab, limit int, r *api.EmbedRequest, p *plan) (truncated int, err error) {
	end, hasEnd := vocab.TextEnd()
	if hasEnd {
		limit--
	}
	if limit < 1 {
		return 0, api.BadRequest("options.num_ctx", "options.num_ctx: %d leaves no room for the input; allowed: 2 or more", r.Context)
	}
	for i, input := range r.Inputs {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		if err := checkTokenIDs(vocab, "input", input.Tokens); err != nil {
			return 0, err
		}
		if read, estimate := scanOverflow(vocab, limit, input.Text); estimate > 0 {
			if !r.Truncate {
				return 0, errInputTooLong("input", "input %d has about %d tokens, but the model takes %d", i, estimate, limit)
			}
			input.Text = input.Text[:read]
		}
		if err := tokenizePrompts(vocab, []api.Prompt{input}, p); err != nil {
			return 0, err
		}
		if tokens := p.prompts[i]; len(tokens) > limit {
			if !r.Truncate {
				return 0, errInputTooLong("input", "input %d has %d tokens, but the model takes %d", i, len(tokens), limit)
			}
			p.prompts[i] = tokens[:limit]
			truncated++
		}
		if hasEnd && !slices.Contains(p.prompts[i], end) {
			p.prompts[i] = append(slices.Clip(p.prompts[i]), end)
		}
	}
	return truncated, nil
}

// errInputTooLong is context_length_exceeded for an input to embed or rerank.
func errInputTooLong(field, format string, args ...any) error {
	e := api.ContextExceeded(0, 0)
	e.Param, e.Message = field, fmt.Sprintf(format, args...)
	return e
}

// shorten keeps the first values of vectors and restores their unit length, as
// models trained for several lengths expect.
func shorten(vectors [][]float32, dimensions int) ([][]float32, error) {
	for i, v := range vectors {
		if dimensions > len(v) {
			return nil, api.BadRequest("dimensions", "dimensions: %d is more than the %d of this model; allowed: 1 to %d", dimensions, len(v), len(v))
		}
		var sum float64
		for _, x := range v[:dimensions] {
			sum += float64(x) * float64(x)
		}
		out := make([]float32, dimensions)
		for k, x := range v[:dimensions] {
			out[k] = float32(float64(x) / math.Sqrt(max(sum, math.SmallestNonzeroFloat64)))
		}
		vectors[i] = out
	}
	return vectors, nil
}

// Tokenize implements api.Generator.
func (n *Node) Tokenize(ctx context.Context, model, text string, o api.TokenizeOptions) ([]api.TextToken, error) {
	var out []api.TextToken
	err := n.withVocab(ctx, model, func(v engine.Vocab) error {
		tokens, err := v.Tokenize(text, o.ParseSpecial)
		if o.AddSpecial && v.AddBOS() {
			tokens = append([]engine.Token{v.BOS()}, tokens...)
		}
		for _, t := range tokens {
			out = append(out, api.TextToken{ID: t, Piece: v.Piece(t, true)})
		}
		return err
	})
	return out, err
}

// Count implements api.Generator.
func (n *Node) Count(ctx context.Context, r *api.Request) (int, error) {
	model, err := n.find(r.Model)
	if err != nil {
		return 0, refusal(r.Model, err)
	}
	u, err := n.use(ctx, model)
	if err != nil {
		return 0, refusal(r.Model, err)
	}
	defer u.release(nil)
	p := &plan{}
	if err := checkModel(u.reader, r); err != nil {
		return 0, err
	}
	err = renderChat(ctx, u.reader.vocab, u.reader.template(r), r, p)
	return p.tokens(), refusal(r.Model, err)
}

// Detokenize implements api.Generator.
func (n *Node) Detokenize(ctx context.Context, model string, tokens []int32) (string, error) {
	var text []byte
	err := n.withVocab(ctx, model, func(v engine.Vocab) error {
		for i, t := range tokens {
			if t < 0 || int(t) >= v.Size() {
				return api.BadRequest("tokens", "tokens[%d]: %d is not in the vocabulary; allowed: 0 to %d", i, t, v.Size()-1)
			}
			text = append(text, v.Piece(t, true)...)
		}
		return nil
	})
	return validText(text), err
}

// withVocab uses the vocabulary of a model, loading it if need be.
func (n *Node) withVocab(ctx context.Context, model string, with func(engine.Vocab) error) error {
	m, err := n.find(model)
	if err != nil {
		return refusal(model, err)
	}
	u, err := n.use(ctx, m)
	if err != nil {
		return refusal(model, err)
	}
	defer u.release(nil)
	return refusal(model, with(u.reader.vocab))
}
