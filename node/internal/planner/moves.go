package planner

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// workSince returns, by digest, the requests that the nodes have counted since some earlier counters,
// and the counters of now.
func workSince(before map[workKey]reports.Work, views map[member.ID]fleet.Peer) (loads map[string]scheduler.PlanLoad, now map[workKey]reports.Work) {
	loads, now = map[string]scheduler.PlanLoad{}, map[workKey]reports.Work{}
	for id, v := range views {
		for _, w := range v.Load.Work[:min(len(v.Load.Work), worksMax)] {
			key := workKey{id, w.Digest}
			earlier, known := before[key]
			if !known {
				earlier = w // what it did before is not of now
			}
			loads[w.Digest] = loads[w.Digest].Plus(w.Since(earlier))
			now[key] = w
		}
	}
	return loads, now
}

// moveOrders adds this node's part of the plan's moves.
func (pl *Placer) moveOrders(moves []scheduler.ModelMove, current bool, orders map[order]string) {
	p := pl.planner
	for _, m := range moves {
		why := fmt.Sprintf("its requests take %.1f times as long on %s", slowdown(m), p.fleet.Name(m.From))
		switch {
		case m.To != member.ID(p.env.ID):
		case m.Copy && slices.Contains(p.fleet.Catalog.Removed(), m.Digest): // the plan may be older than the removal
		case m.Due && m.Copy:
			orders[order{actCopy, m.Model, m.Digest}] = why
		case !current || m.Copy:
		case m.Due:
			orders[order{actMove, m.Model, m.Digest}] = why
		default:
			orders[order{actCheckGPU, m.Model, m.Digest}] = ""
		}
	}
}

func slowdown(m scheduler.ModelMove) float64 { return 1 / max(1-m.Gain, 0.001) }

// plannedMove is zero if the plan has none for a model.
func (pl *Placer) plannedMove(digest string) scheduler.ModelMove {
	all := pl.Plan().Moves
	if i := slices.IndexFunc(all, func(m scheduler.ModelMove) bool { return m.Digest == digest }); i >= 0 {
		return all[i]
	}
	return scheduler.ModelMove{}
}

// move loads a model for which this node is the faster place. Memory that is in use is no failure,
// which would also hold up the model's pins.
func (pl *Placer) move(ctx context.Context, m reports.Target, why string) error {
	pl.planner.env.Log.Info("loading a model in a faster place", "model", m.Name, "reason", why)
	err := pl.planner.runner.MoveHere(ctx, m.Model, runner.ContextNeed(pl.plannedMove(m.Digest).Tokens, 0, 0), why)
	if errors.Is(err, runner.ErrGPUTaken) || errors.Is(err, engine.ErrNoFreeMemory) {
		return nil
	}
	return err
}

// Warnings name the models whose requests are losing time beside a faster node.
func (p *Planner) Warnings() (all []runner.Warning) {
	plan := p.Placer.Plan()
	for _, m := range plan.Moves {
		if m.LostMs <= 0 {
			continue
		}
		to := p.fleet.Name(m.To)
		remedy := fmt.Sprintf("it moves there once its requests have lost the %.0f s that this takes (so far %.1f s)", max(1, m.CostMs/1000), m.LostMs/1000)
		switch {
		case plan.Mode != plannerAuto:
			remedy = "the planner only advises"
		case m.Due:
			remedy = "it is moving there"
		case m.LostMs >= m.CostMs:
			remedy = "it moves there once that node is idle, and the model's last move is long enough ago"
		}
		all = append(all, runner.Warning{Code: runner.FasterPlace,
			Message: fmt.Sprintf("a faster place is free for %s: %s would answer about %.1f times as fast as %s", m.Model, to, slowdown(m), p.fleet.Name(m.From)),
			Remedy:  fmt.Sprintf("%s; `tandem models pin %s --nodes %s` loads it there now", remedy, m.Model, to)})
	}
	return all
}
