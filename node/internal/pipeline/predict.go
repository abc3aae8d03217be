package pipeline

import (
	"cmp"
	"context"
	"sync"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// Speeds returns the measured speed of each node that has one and answers within pingTimeout.
func (p *Manager) Speeds(ctx context.Context) map[member.ID]wire.Speed {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	nodes := candidates(p.peers())
	answers := make([]answer, len(nodes))
	var probes sync.WaitGroup
	for i, n := range nodes {
		if n.ID != p.self() { // every engine accepts this architecture; a failure leaves the speed unknown
			probes.Go(func() {
				answers[i], _ = p.probe(ctx, n.ID, models.Model{Info: gguf.Summary{Architecture: "llama"}}, false)
			})
		}
	}
	probes.Wait()
	speeds := map[member.ID]wire.Speed{}
	for i, n := range nodes {
		speeds[n.ID] = answers[i].Speed
	}
	speeds[p.self()] = p.OwnSpeed()
	return speeds
}

// OwnSpeed is that of this node's last stage, or else of its cards, or of its self-benchmark; zero if unknown.
func (p *Manager) OwnSpeed() wire.Speed {
	_, staged := p.history.lookup("")
	if staged != (wire.Speed{}) {
		return staged
	}
	cards := p.env.Engines().Default().GPUSpeed()
	p.mu.Lock()
	reported := p.mu.speed // a model's benchmark stops counting once it is split
	p.mu.Unlock()
	return cmp.Or(cards, p.benchmarkedSpeed(), reported)
}

// noteSpeed updates the speed in this node's reports. It ignores small changes, which would make every node plan again.
func (p *Manager) noteSpeed() {
	if p.fleet.Others() == 0 {
		return
	}
	speed := p.OwnSpeed()
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.mu.speed
	if speed.Known() && (!old.Known() || max(speed.Turn()/old.Turn(), old.Turn()/speed.Turn()) > capacity.SpeedMargin) {
		p.mu.speed = speed
	}
}
