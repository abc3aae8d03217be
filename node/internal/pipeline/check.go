package pipeline

import (
	"tandem/internal/trial"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/pipeline/head"
	"tandem/node/internal/pipeline/wire"
)

// sampleRestored offers what the stages have restored for a spot check.
func (p *Manager) sampleRestored(b *head.Backend, r wire.Request, tokens int, unchecked bool) {
	if p.cache != nil && r.Tenant != trial.Tenant {
		p.cache.Sampler.Offer(kvcache.Sample{Source: b, Tenant: r.Tenant, Prompt: r.Tokens}, tokens, unchecked)
	}
}
