package head

import (
	"errors"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

// checkedTokens is how many cached tokens need no spot check on any stage, or -1 if one does not say.
func checkedTokens(replies []wire.Reply, helpers, cached int) int {
	for i, reply := range replies {
		if reply.Checked == nil {
			return -1
		}
		if i >= helpers {
			cached = max(0, min(cached, *reply.Checked))
		}
	}
	return cached
}

func (b *Backend) openCheck(check, tenant string, prompt []engine.Token) *blocks {
	return b.openBlocks(wire.Request{Tenant: tenant, Tokens: prompt, NoDisk: true, Background: true, Check: check})
}

// Peek implements kvcache.Source.
func (b *Backend) Peek(tenant string, prompt []engine.Token) (_ engine.CheckpointStream, cached, checked int) {
	k := b.openCheck(wire.CheckRead, tenant, prompt)
	return k, k.cached, max(k.checked, 0)
}

// Confirm implements kvcache.Source.
func (b *Backend) Confirm(tenant string, prompt []engine.Token) {
	b.openCheck(wire.CheckSound, tenant, prompt).Close()
}

// Reject implements runner.Pipeline.
func (b *Backend) Reject(tenant string, prompt []engine.Token) {
	b.openCheck(wire.CheckWrong, tenant, prompt).Close()
}

// Abort has all stages load their layers again, because any of them may be at fault.
func (b *Backend) Abort(cause *engine.CrashError) {
	for _, s := range b.stages {
		if s.lingers {
			_, _ = b.call(s, wire.Call{Unload: true}) // a failure ends the ring too
		}
	}
	_ = b.fail(errors.New(cause.Detail))
}
