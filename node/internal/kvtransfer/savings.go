package kvtransfer

import (
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
)

// Savings estimates what reused KV saved a sequence of this node. blocks is nil for a split model,
// and without a prefix cache; hits in a slot count all the same.
func (tr *Transfers) Savings(m reports.Target, loaded *runner.Model, blocks *kvcache.Sequence, r engine.Result) contract.Savings {
	if r.CachedTokens == 0 {
		return contract.Savings{}
	}
	restore, cached := blocks.LastRestore(), r.CachedTokens-r.ElsewhereTokens
	s := contract.Savings{PeerTokens: min(restore.PeerTokens, cached), RemoteTokens: r.ElsewhereTokens}
	rates := tr.bench.Rates(m.Model, loaded.Engine.Stats())
	if rates.PrefillMs <= 0 {
		return s
	}
	cost, local := kvcache.EstimatePrefill(rates.PrefillMs, rates.PrefillDoubles), cached-s.PeerTokens
	s.CacheSeconds = cost(0, local).Seconds()
	s.PeerSeconds = cost(local, cached).Seconds()
	s.RemoteSeconds = cost(cached, r.CachedTokens).Seconds()
	switch wait := restore.Wait.Seconds(); { // the slowest source accounts for the wait
	case s.RemoteTokens > 0:
		s.RemoteSeconds -= wait
	case s.PeerTokens > 0:
		s.PeerSeconds -= wait
	default:
		s.CacheSeconds -= wait
	}
	return s
}
