package dispatch

import (
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
)

// loadProgress is the progress of a request that waits for this node's engine of m.
func (dp *Dispatcher) loadProgress(m reports.Target) func() contract.Progress {
	loading := func(r engine.Resident) bool { return r.Loading && (r.Name == m.Name || r.Digest == m.Digest) }
	return func() contract.Progress {
		p := contract.Progress{Phase: contract.PhaseModel, Node: dp.env.Config.Name}
		if slices.ContainsFunc(dp.runner.Pool.Residents(), loading) {
			p.Phase = contract.PhaseLoading
		}
		return p
	}
}

// sequenceProgress is the progress of a request that an engine of this node has admitted.
func (dp *Dispatcher) sequenceProgress(seq *engine.Sequence) func() contract.Progress {
	return func() contract.Progress {
		p := contract.Progress{Phase: contract.PhaseQueued, Node: dp.env.Config.Name}
		if prefill, begun := seq.Prefill(); begun {
			p.Phase, p.Total, p.Processed, p.Cached, p.Elapsed = contract.PhasePrefill, prefill.Total, prefill.Done, prefill.Cached, prefill.Elapsed
		}
		return p
	}
}
