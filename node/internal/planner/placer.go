package planner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/engine"
	"tandem/node/internal/jobs"
	"tandem/node/internal/library"
	"tandem/node/internal/pipeline"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/scheduler"
)

const (
	// A model is not tried again for failedMin after a failure; that doubles up to failedMax.
	failedMin, failedMax = 30 * time.Second, time.Hour
	failureBytesMax      = 300
)

// Placer carries out this node's part of the model plan. The plan states what should be, so an order
// that was missed or interrupted is simply still there. Each order runs on its own goroutine, and is
// cancelled when the plan no longer has it.
type Placer struct {
	planner   *Planner
	library   *library.Library
	pipelines *pipeline.Manager
	jobs      *jobs.Runner[order]
	refusals  sharingRefusals

	mu       sync.Mutex
	plan     reports.ModelPlan // the last one, whoever made it
	own      bool              // this node made it, and still plans
	replicas []models.Model    // as last reported
}

// order is something to do with a model.
type order struct {
	action       string
	name, digest string
}

// The actions of orders.
const (
	actCopy     = "copy"
	actPin      = "load" // may evict
	actAdd      = "add"  // must not
	actPreload  = "preload"
	actWake     = "wake" // the node of a preload
	actMove     = "move"
	actCheckGPU = "check" // whether a move is possible
	actUnload   = "unload"
	actDelete   = "delete"
	actRefresh  = "refresh"
)

// Plan is the last plan. Its slices and maps must not be modified.
func (pl *Placer) Plan() reports.ModelPlan {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.plan
}

func (pl *Placer) setPlan(plan reports.ModelPlan, own bool) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	pl.plan, pl.own = plan, own
}

// follow carries out the last plan. If that is not current, it only keeps pins and copies going.
func (pl *Placer) follow(pins []quorum.ModelPin, current bool) {
	p, plan := pl.planner, pl.Plan()
	self, auto := member.ID(p.env.ID), plan.Mode == plannerAuto && p.env.Config.Planner == plannerAuto
	holds, orders, stages := map[string]engine.Hold{}, map[order]string{}, map[string]pipeline.Pinned{}
	if !auto {
		plan.Homes = nil
	}
	p.fleet.Router.SetHomes(plan.Homes)
	for _, digest := range plan.Homes.HeldOn(self) {
		holds[digest] = engine.HoldPlan
	}
	for _, at := range plan.Placements {
		give := func(action string) { orders[order{action, at.Model, at.Digest}] = cmp.Or(at.Reason, "it is pinned") }
		pin := slices.IndexFunc(pins, func(pin quorum.ModelPin) bool { return plan.Pinned[pin.Model] == at.Digest })
		switch pinned := at.Kind == scheduler.PlacedPin && pin >= 0; {
		case pinned && at.Stage: // its head may be any node that has the file
			holds[at.Digest] = engine.HoldPin
			stages[at.Digest] = pipeline.Pinned{Planned: append(stages[at.Digest].Planned, at.Node), Allowed: pins[pin].Nodes}
			if at.Load && current && pl.leads(at.Digest) {
				give(actPin)
			}
		case at.Node != self || !pinned && (!auto || at.Kind == scheduler.PlacedPin):
		case at.Copy && !pinned && slices.Contains(p.fleet.Catalog.Removed(), at.Digest): // the plan may be older than the removal
		case at.Copy:
			give(actCopy)
		case pinned:
			if holds[at.Digest] = engine.HoldPin; at.Load && current {
				give(actPin)
			}
		case !current:
		case at.Load:
			give(actAdd)
		case at.Kind == scheduler.PlacedRetiring:
			give(actUnload)
		}
	}
	if auto {
		pl.moveOrders(plan.Moves, current, orders)
	}
	pl.mu.Lock()
	if auto && current {
		pl.preloadOrders(plan.Preloads, pl.own, orders)
	}
	for _, m := range pl.replicas {
		if auto && current && !p.runner.Readiness.IsDefault(m.Name) && slices.Contains(plan.Delete, scheduler.NodeFile{Node: self, Digest: m.Digest}) {
			orders[order{actDelete, m.Name, m.Digest}] = "it is no longer used"
		} else {
			orders[order{actRefresh, m.Name, m.Digest}] = ""
		}
	}
	pl.mu.Unlock()
	p.runner.Pool.SetHolds(holds)
	pl.pipelines.SetPinned(stages)
	pl.start(orders)
}

// leads reports whether this node is the head of a split model.
func (pl *Placer) leads(digest string) bool {
	m, here := pl.planner.runner.ByDigest(digest)
	if !here {
		return false
	}
	head, _ := pl.pipelines.Head(reports.Target{Model: m, Local: true})
	return head == member.ID(pl.planner.env.ID)
}

func newPlacer(p *Planner, library *library.Library, pipelines *pipeline.Manager) *Placer {
	resultSeen := 2 * cmp.Or(p.env.Config.PlanEvery, scheduler.PlanEvery)
	warn := func(o order, err error) {
		p.env.Log.Warn("cannot carry out the model plan", "action", o.action, "model", o.name, "error", err)
	}
	pauseOf := func(err error) time.Duration {
		if errors.Is(err, errNotWoken) {
			return stoppedFor
		}
		return 0
	}
	return &Placer{planner: p, library: library, pipelines: pipelines, jobs: jobs.New(p.env, jobs.Pauses{Done: resultSeen, Min: failedMin, Max: failedMax, Of: pauseOf}, warn)}
}

// start begins the orders that are new, given with their reasons, and cancels the copies that are gone.
func (pl *Placer) start(orders map[order]string) {
	wanted, failed := map[order]jobs.Job{}, pl.failed()
	for o, why := range orders {
		run := func(ctx context.Context) error {
			if err := pl.do(ctx, o, why); !rpc.IsPaused(err) {
				return err
			}
			return nil
		}
		if failed[o.digest] == "" {
			wanted[o] = jobs.Job{Run: run, Cancel: o.action == actCopy}
		}
	}
	pl.jobs.Want(wanted)
}

// failed says, by digest, why a model is not tried at the moment. A failed guess holds up no pin.
func (pl *Placer) failed() map[string]string {
	reasons := map[string]string{}
	for o, f := range pl.jobs.Failures() {
		if optional := o.action == actWake || o.action == actPreload || o.action == actCheckGPU; !optional && time.Now().Before(f.Until) {
			reasons[o.digest] = fmt.Sprintf("%.*s", failureBytesMax, f.Err)
		}
	}
	return reasons
}

func (pl *Placer) do(ctx context.Context, o order, why string) error {
	p := pl.planner
	if o.action != actRefresh && o.action != actCheckGPU { // which repeat for as long as they are planned
		defer p.env.Activity.Hold()()
	}
	switch o.action {
	case actCopy:
		p.env.Log.Info("copying a model for the plan", "model", o.name, "reason", why)
		return pl.library.Copier.Replicate(ctx, o.name, o.digest)
	case actWake:
		return pl.wakeAhead(ctx, o)
	case actUnload:
		p.runner.Pool.DiscardDigest(o.digest, "the planner retired this replica: "+why)
		return nil
	case actDelete:
		return pl.library.Copier.DeleteReplica(ctx, o.name, why)
	}
	m, err := p.runner.ResolveLocal(o.name, o.digest)
	switch {
	case o.action == actRefresh:
		if err != nil || !m.Replica {
			return nil // the owner has deleted or adopted it
		}
		return pl.library.Copier.RefreshReplica(ctx, m.Model)
	case err != nil:
		return err
	case (o.action == actPreload || o.action == actAdd) && p.runner.CheckGPU(m.Model) != nil:
		return nil // the next report tells the planner
	case o.action == actPreload:
		return pl.preload(ctx, m)
	case o.action == actCheckGPU:
		p.runner.RenewGPUCheck(m.Model)
		return nil
	case o.action == actMove:
		return pl.move(ctx, m, why)
	case o.action == actPin:
		p.env.Log.Info("loading a model for its pin", "model", o.name)
	case o.action == actAdd:
		why = "the planner added a replica: " + why
		victims, fits := p.runner.Pool.Victims(p.runner.Layouts.LocalOffer(m.Model).Memory, p.runner.Pool.Capacity())
		if !p.runner.IsLoaded(m.Name) && (!fits || slices.ContainsFunc(victims, func(r engine.Resident) bool { return r.Kind != engine.KindReplica })) {
			return engine.ErrNoFreeMemory
		}
	}
	p.runner.AwaitTrial(ctx, m.Model)
	lease, err := p.runner.Pool.Preload(ctx, runner.GenerateSpec(m.Model), why)
	if err == nil {
		lease.Release(nil)
	}
	return err
}
