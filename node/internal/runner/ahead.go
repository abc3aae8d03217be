package runner

import (
	"cmp"
	"context"
	"time"

	"tandem/node/engine"
	"tandem/node/models"
)

// LoadAhead is engine.Pool.LoadAhead with a context for the tokens that a request is expected to
// need, as far as that costs no speed.
func (rn *Runner) LoadAhead(ctx context.Context, m models.Model, need int, why string, keep time.Duration) (*engine.Ahead, error) {
	rn.AwaitTrial(ctx, m)
	spec := GenerateSpec(m)
	if rn.Layouts.splitOffer(m, spec) != nil { // its stages might evict
		return nil, engine.ErrNoFreeMemory
	}
	if rn.env.Config.Auto.Context && !spec.Embeddings {
		offer := rn.Layouts.LocalOffer(m)
		defer rn.Layouts.demand(spec, min(need, cmp.Or(offer.Fast.Context, offer.Limit)))()
	}
	return rn.Pool.LoadAhead(ctx, spec, why, keep)
}
