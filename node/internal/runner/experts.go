package runner

import (
	"tandem/node/internal/config"
	"tandem/node/internal/layout"
)

// ExpertBatch is the largest micro-batch of a model with experts on the CPU.
func ExpertBatch(c config.Config) int {
	if c.Auto.Batch {
		return layout.AutoExpertBatch
	}
	return c.Batch
}
