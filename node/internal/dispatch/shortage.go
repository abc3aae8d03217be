package dispatch

import (
	"tandem/node/engine"
	"tandem/node/internal/reports"
)

// shortage refuses a sequence that the remaining nodes cannot hold, before they spend minutes on
// loading a pipeline with a shorter context.
func (dp *Dispatcher) shortage(m reports.Target, r engine.Request) error {
	if dp.runner.Splitter == nil || dp.runner.IsLoaded(m.Name) {
		return nil
	}
	return dp.runner.Splitter.Shortage(m.Model, len(r.Tokens)+len(r.Generated))
}
