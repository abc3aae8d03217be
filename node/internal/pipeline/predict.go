package pipeline

import (
	"context"
	"sync"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/scheduler"
)

// PredictAlone estimates the rates of a layout on one node, as the stage planner would.
func PredictAlone(f *gguf.File, l engine.Layout, n scheduler.StageNode) scheduler.StagePlan {
	g := runner.HeaderGeometry(f)
	if f.IsEmbedding {
		g.OutputBytes = 0
	}
	return stageplan.Rate(g, stageplan.ActiveFraction(f, g), l, n)
}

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

// OwnSpeed is that of this node's last stage, or else of its self-benchmark; zero if unknown.
func (p *Manager) OwnSpeed() wire.Speed {
	if _, speed := p.history.lookup(""); speed != (wire.Speed{}) {
		return speed
	}
	return p.benchmarkedSpeed()
}
