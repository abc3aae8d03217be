package dispatch

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"tandem/internal/vector"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

// Embed computes one vector per input, on the nodes that the scheduler chooses.
func (dp *Dispatcher) Embed(ctx context.Context, r *contract.EmbedRequest) (contract.EmbedResult, error) {
	start, tokens := time.Now(), make([]int, len(r.Inputs))
	for i, input := range r.Inputs {
		tokens[i] = len(input.Tokens) + estimateTokens(len(input.Text))
	}
	var features []string
	if r.OllamaScale {
		features = []string{reports.CapOllamaScale}
	}
	parts, placed, err := spread(ctx, dp, pooledCall[contract.EmbedRequest, contract.EmbedResult]{
		model: r.Model, service: serviceEmbed, tokens: tokens, keepAlive: r.KeepAlive, features: features, here: dp.embedHere,
		slice: func(p part, mayTruncate bool) *contract.EmbedRequest {
			some := *r
			some.Inputs, some.Truncate = r.Inputs[p.from:p.to], r.Truncate && mayTruncate
			some.First = r.First + p.from
			return &some
		},
		inspect: func(a contract.EmbedResult) (int, time.Duration) { return len(a.Vectors), a.Load },
	})
	if err != nil {
		return contract.EmbedResult{}, err
	}
	all := contract.EmbedResult{Model: parts[0].Model, Placed: placed, Total: time.Since(start)}
	for _, p := range parts {
		all.Vectors = append(all.Vectors, p.Vectors...)
		all.PromptTokens, all.Truncated, all.Load = all.PromptTokens+p.PromptTokens, all.Truncated+p.Truncated, max(all.Load, p.Load)
	}
	return all, checkVectors(all.Vectors, r.First)
}

// checkVectors is for peers up to release 0.5.0, which send whatever their model computed.
func checkVectors(vectors [][]float32, first int) error {
	for i, v := range vectors {
		if !vector.Finite(v) {
			return rpc.WithStatus(http.StatusInternalServerError, rpc.CodeNotFinite, fmt.Errorf(
				"input %d: an older node computed a value that is not finite (NaN or infinity), perhaps because of another input; send the inputs one by one, or upgrade all nodes", first+i))
		}
	}
	return nil
}

// embedHere computes vectors with this node's engine.
func (dp *Dispatcher) embedHere(ctx context.Context, m models.Model, r *contract.EmbedRequest) (contract.EmbedResult, error) {
	start := time.Now()
	if m.Info.IsReranker {
		return contract.EmbedResult{}, contract.BadRequest("model", "model %q is a reranker and does not produce embeddings; use /v1/rerank, or another model", r.Model)
	}
	p, truncated := &prompt.Plan{}, 0
	ctx = engine.WithClient(ctx, r.Tenant, r.Priority)
	embed := (*engine.Lease).Embed
	if r.OllamaScale && m.Info.RawInOllama {
		embed = (*engine.Lease).EmbedRaw
	}
	vectors, load, err := runPooled(ctx, dp, m, r.First, r.KeepAlive, embed, func(eng *engine.Engine, limit int) (_ [][]engine.Token, err error) {
		truncated, err = prompt.FitInputs(ctx, eng.Vocab(), prompt.MinLimit(r.Context, limit), r, p)
		return p.Prompts, err
	})
	if err != nil {
		return contract.EmbedResult{}, err
	}
	if r.Dimensions > 0 {
		if vectors, err = shorten(vectors, r.Dimensions); err != nil {
			return contract.EmbedResult{}, err
		}
	}
	return contract.EmbedResult{Model: m.Name, Vectors: vectors, PromptTokens: p.Tokens(), Truncated: truncated, Load: load, Total: time.Since(start)}, nil
}

// shorten keeps the first values of vectors and restores their unit length, as
// models trained for several lengths expect.
func shorten(vectors [][]float32, dimensions int) ([][]float32, error) {
	for i, v := range vectors {
		if dimensions > len(v) {
			return nil, contract.BadRequest("dimensions", "dimensions: %d is more than the %d of this model; allowed: 1 to %d", dimensions, len(v), len(v))
		}
		vectors[i] = v[:dimensions]
		vector.Normalize(vectors[i])
	}
	return vectors, nil
}
