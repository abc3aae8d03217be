package planner

import (
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// loadsWindow is for how long a load counts as recent.
const loadsWindow = time.Hour

// Report adds what the planner needs to a report whose Models correspond to list.
func (pl *Placer) Report(r *reports.LoadReport, list []models.Model) {
	p := pl.planner
	demands, changes := p.runner.Pool.Demands(), p.runner.Pool.Changes()
	var replicas []models.Model
	var copied int64
	for i, m := range list {
		f := reports.ModelFacts{Size: m.Size + m.ProjectorBytes + m.MTPBytes, Copy: m.Replica && !p.runner.Readiness.IsDefault(m.Name)}
		if r.Stages != nil && slices.Contains(r.Stages.Splits, m.Digest) {
			f.Split = pl.pipelines.Sizes(m)
		} else if offer := p.runner.Layouts.LocalOffer(m); offer.Fits {
			f.HostBytes, f.GPUBytes = offer.Memory.Total(), offer.Memory.Device
			f.GPUBuffers = offer.GPUBuffers
			f.NoSharing = offer.Overlap && !r.Models[i].Loaded
		}
		f.NoSharing = pl.refusals.note(&r.Models[i]) || f.NoSharing
		_, f.Measured = p.bench.Results(m)
		f.Cramped = p.runner.Cramped(m)
		for _, d := range demands {
			if d.Spec.Digest == m.Digest {
				f.Demand += d.Demand
			}
		}
		for _, c := range changes {
			if c.Loaded && c.Digest == m.Digest && (c.Kind == engine.KindEngine || c.Kind == engine.KindHead) && time.Since(c.Time) < loadsWindow {
				f.Loads++
			}
			if c.Digest == m.Digest && c.Reason == engine.StopReason && time.Since(c.Time) < stoppedFor {
				f.Stopped = c.Time
			}
		}
		if f.Demand = coarse(f.Demand); f.Demand*engine.DemandWindow.Seconds() < 0.01 {
			f.Demand = 0
		}
		if r.Models[i].Facts = f; m.Replica {
			if !slices.ContainsFunc(replicas, func(other models.Model) bool { return other.Digest == m.Digest }) { // names may share a file
				copied += f.Size
			}
			replicas = append(replicas, m)
		}
	}
	c, free := &p.env.Config, int64(coarse(float64(p.store.FreeBytes())))
	budget := c.ReplicaDisk
	if budget < 0 {
		budget = (free + copied) / 4
	}
	r.Placing = &reports.PlacingReport{Manual: c.Planner != plannerAuto || p.ConfiguredRole() == member.Prefill, MaxModels: c.MaxModels,
		Preloads: c.KeepAlive != 0, DiskBytes: free, BudgetBytes: budget - copied, Failed: pl.failed()}
	r.Placing.SeveralGPUs = hasSeveralGPUs(p.runner.Drivers.Devices())
	r.Placing.Moves = c.KeepAlive != 0
	r.Placing.GPUTaken = p.runner.GPUTaken()
	r.Placing.Removed = p.fleet.Catalog.Removed()
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if pl.replicas = replicas; pl.own {
		r.Placing.Plan = new(pl.plan)
	}
}

// coarse rounds down to five bits, so that a report does not change with every moment.
func coarse(x float64) float64 {
	fraction, exponent := math.Frexp(x)
	return math.Ldexp(math.Floor(fraction*32)/32, exponent)
}
