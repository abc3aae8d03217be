package node

import (
	"context"
	"errors"
	"slices"

	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/models"
)

// rerankTemplateKey is where a file keeps how its model wants a query and a document.
const rerankTemplateKey = "tokenizer.chat_template.rerank"

// Rerank tells how well each document fits the query, on this node if it has the model,
// else on one that has it. Clients of llama-server name no model: they get the first
// reranker there is.
func (n *Node) Rerank(ctx context.Context, r *api.RerankRequest) (api.RerankResult, error) {
	if r.Model == "" {
		all, err := n.library.List(ctx)
		if err != nil {
			return api.RerankResult{}, err
		}
		i := slices.IndexFunc(all, func(m api.Model) bool { return slices.Contains(m.Capabilities, rerankCapability) })
		if i < 0 {
			return api.RerankResult{}, api.BadRequest("model", "model: is missing, and there is no reranker here; %s", getReranker)
		}
		r.Model = all[i].Name
	}
	return anywhere(ctx, n, r.Model, serviceRerank, r, r, n.rerankHere)
}

const (
	rerankCapability = "rerank"
	getReranker      = "pull one, such as bge-reranker-v2-m3"
)

// rerankHere ranks documents with this node's engine.
func (n *Node) rerankHere(ctx context.Context, m models.Model, r *api.RerankRequest) (api.RerankResult, error) {
	if !m.Info.IsReranker {
		return api.RerankResult{}, api.BadRequest("model", "model %q does not rank documents; use one whose capabilities in /v1/models have %q, or %s", r.Model, rerankCapability, getReranker)
	}
	p := &plan{}
	lease, err := n.acquireEmbedder(ctx, m, r.KeepAlive, func(eng *engine.Engine, limit int) ([][]engine.Token, error) {
		err := n.pairs(ctx, eng, limit, r, p)
		return p.prompts, err
	})
	if err != nil {
		return api.RerankResult{}, refusal(r.Model, err)
	}
	defer func() { lease.Release(r.KeepAlive) }()
	scores, err := lease.Engine().Rank(ctx, p.prompts)
	return api.RerankResult{Model: m.Name, Scores: scores, PromptTokens: p.tokens()}, refusal(r.Model, err)
}

// pairs makes one prompt of the query and each document. It refuses the first one that
// is too long, before it looks at the next.
func (n *Node) pairs(ctx context.Context, eng *engine.Engine, limit int, r *api.RerankRequest, p *plan) error {
	join, err := n.joiner(eng, r.Query)
	if err != nil {
		return err
	}
	for i, document := range r.Documents {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if estimate, over := estimateOverflow(eng.Vocab(), limit, document); over {
			return errInputTooLong("documents", "document %d has about %d tokens, but the model takes %d", i, estimate, limit)
		}
		tokens, err := join(document)
		if err != nil {
			return err
		}
		if len(tokens) > limit {
			return errInputTooLong("documents", "document %d and the query have %d tokens, but the model takes %d", i, len(tokens), limit)
		}
		p.prompts = append(p.prompts, tokens)
	}
	return nil
}

// joiner puts documents behind a query as the model has learned it: by the template in
// its file, else with the tokens that its vocabulary has for two texts.
func (n *Node) joiner(eng *engine.Engine, query string) (func(document string) ([]engine.Token, error), error) {
	vocab, format := eng.Vocab(), n.loaded(eng).reader.format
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
