package node

import (
	"context"

	"tandem/node/engine"
	"tandem/node/internal/engines"
)

// ProbeEngine starts the stock engine in a directory once and returns its devices. It fails
// on a missing library or another ABI.
func ProbeEngine(ctx context.Context, dir string) ([]engine.Device, error) {
	return engines.Probe(ctx, dir)
}
