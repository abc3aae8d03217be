package dispatch

import (
	"slices"

	"tandem/internal/story"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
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
func (dp *Dispatcher) sequenceProgress(seq *engine.Sequence, help prefillHelp) func() contract.Progress {
	return func() contract.Progress {
		p := contract.Progress{Phase: contract.PhaseQueued, Node: dp.env.Config.Name}
		if prefill, begun := seq.Prefill(); begun {
			p.Phase, p.Total, p.Processed, p.Cached, p.Elapsed = contract.PhasePrefill, prefill.Total, prefill.Done, prefill.Cached, prefill.Elapsed
			help.addTo(&p)
		}
		return p
	}
}

// prefillHelp is the peer that was asked to compute a part of a prompt; zero if there is none.
type prefillHelp struct {
	peer   string
	method story.Method
	blocks *kvcache.Sequence
}

// helpFor must be called before the engine owns blocks, which may be nil.
func helpFor(r engine.Request, blocks *kvcache.Sequence) prefillHelp {
	if peer := kvtransfer.HelperName(r.Helper); peer != "" {
		return prefillHelp{peer, story.ReadShared, blocks}
	}
	if blocks == nil || blocks.Remote == nil {
		return prefillHelp{}
	}
	peer, _ := blocks.Remote.Describe()
	return prefillHelp{peer, story.ReadRemote, blocks}
}

// addTo names the peer until its transfer has ended, and afterwards only if that failed.
func (h prefillHelp) addTo(p *contract.Progress) {
	ended := h.blocks.Facts().Transfers
	switch i := slices.IndexFunc(ended, func(t story.Transfer) bool { return t.Method == h.method }); {
	case i < 0:
		p.Helper = h.peer
		p.Shared = h.method == story.ReadShared
	case ended[i].Failure != "":
		p.LostHelper = h.peer
	}
}
