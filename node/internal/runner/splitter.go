package runner

import (
	"context"

	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/models"
)

// Splitter runs models across several nodes.
type Splitter interface {
	// Offer returns what a pipeline can serve of a model, or nil if the model is not split.
	Offer(m models.Model) *SplitOffer
	// Load starts a pipeline whose context covers need if it can.
	Load(ctx context.Context, m models.Model, need int) (Pipeline, error)
}

// SplitOffer is the Offer of a pipeline.
type SplitOffer struct {
	Context, Slots, Limit int
	Err                   error // why there can be no pipeline now
}

// Pipeline is the backend of a split model.
type Pipeline interface {
	engine.Backend
	Describe() *api.Pipeline
	// Attach connects a request with the prefix caches of the stages.
	Attach(ctx context.Context, r *engine.Request)
}
