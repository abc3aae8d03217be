package dispatch

import (
	"context"
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/library"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// Rerank tells how well each document fits the query, on the nodes that the scheduler
// chooses. Clients of llama-server name no model: they get the first
// reranker there is.
func (dp *Dispatcher) Rerank(ctx context.Context, r *contract.RerankRequest) (contract.RerankResult, error) {
	if r.Model == "" {
		all, err := dp.library.List(ctx)
		if err != nil {
			return contract.RerankResult{}, err
		}
		i := slices.IndexFunc(all, func(m contract.Model) bool { return slices.Contains(m.Capabilities, library.RerankCapability) })
		if i < 0 {
			return contract.RerankResult{}, contract.BadRequest("model", "model: is missing, and there is no reranker here; %s", getReranker)
		}
		r.Model = all[i].Name
	}
	tokens := make([]int, len(r.Documents))
	for i, document := range r.Documents {
		tokens[i] = estimateTokens(len(r.Query) + len(document))
	}
	var features []string
	if r.Truncate || r.DocumentTokens > 0 {
		features = []string{reports.CapRerankTruncate}
	}
	parts, placed, err := spread(ctx, dp, pooledCall[contract.RerankRequest, contract.RerankResult]{
		model: r.Model, service: serviceRerank, tokens: tokens, keepAlive: r.KeepAlive, features: features, here: dp.rerankHere,
		slice: func(p part, mayTruncate bool) *contract.RerankRequest {
			some := *r
			some.Documents, some.Truncate = r.Documents[p.from:p.to], r.Truncate && mayTruncate
			some.First = p.from
			return &some
		},
		inspect: func(a contract.RerankResult) (int, time.Duration) { return len(a.Scores), a.Load },
	})
	if err != nil {
		return contract.RerankResult{}, err
	}
	all := contract.RerankResult{Model: parts[0].Model, Placed: placed}
	for _, p := range parts {
		all.Scores, all.PromptTokens, all.Truncated = append(all.Scores, p.Scores...), all.PromptTokens+p.PromptTokens, all.Truncated+p.Truncated
		all.Load = max(all.Load, p.Load)
	}
	return all, nil
}

const (
	getReranker = "pull one, such as bge-reranker-v2-m3"
)

// rerankHere ranks documents with this node's engine.
func (dp *Dispatcher) rerankHere(ctx context.Context, m models.Model, r *contract.RerankRequest) (contract.RerankResult, error) {
	if !m.Info.IsReranker {
		return contract.RerankResult{}, contract.BadRequest("model", "model %q does not rank documents; use one whose capabilities in /v1/models have %q, or %s", r.Model, library.RerankCapability, getReranker)
	}
	p, truncated := &prompt.Plan{}, 0
	ctx = engine.WithClient(ctx, r.Tenant, r.Priority)
	scores, load, err := runPooled(ctx, dp, m, r.First, r.KeepAlive, (*engine.Lease).Rank, func(eng *engine.Engine, limit int) (_ [][]engine.Token, err error) {
		truncated, err = prompt.RerankPairs(ctx, eng.Vocab(), dp.runner.Loaded(eng).Prompt.Format, limit, r, p)
		return p.Prompts, err
	})
	return contract.RerankResult{Model: m.Name, Scores: scores, PromptTokens: p.Tokens(), Truncated: truncated, Load: load}, err
}
