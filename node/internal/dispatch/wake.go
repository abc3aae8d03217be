package dispatch

import (
	"context"
	"errors"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
)

// withStages does something with a model after waking the nodes of its pipeline, if it has one. It
// goes on if one does not wake, since the others may be enough, and names that node if they are not.
func (dp *Dispatcher) withStages(ctx context.Context, m reports.Target, do func() error) error {
	return dp.fleet.Sleepers.DespiteSleep(ctx, func() error {
		asleep := dp.fleet.Sleepers.Wake(ctx, dp.fleet.SleepingStages(m)...)
		err := do()
		if asleep != nil && rpc.Retryable(err) {
			return asleep
		}
		return err
	})
}

// leaseAwake leases this node's engine. If the nodes of a pipeline's last plan are not enough, or
// there was none, it wakes others that would be.
func (dp *Dispatcher) leaseAwake(ctx context.Context, m reports.Target, need int) (lease *engine.Lease, err error) {
	watch := contract.ProgressOf(ctx)
	defer watch.Follow(nil)
	acquire := func() error {
		watch.Follow(dp.loadProgress(m))
		asked := time.Now()
		lease, err = dp.runner.Acquire(ctx, m.Model, need)
		dp.recordLease(ctx, asked, lease)
		return err
	}
	if dp.runner.Splitter == nil || dp.runner.IsLoaded(m.Name) {
		err = acquire()
		return lease, err
	}
	if stays(ctx) {
		defer dp.runner.Splitter.AllowPaused(m.Model)()
	}
	if dp.env.Config.SleepAfter > 0 { // this node may have just woken
		dp.fleet.AwaitViews(ctx)
	}
	err = dp.withStages(ctx, m, func() error {
		_ = dp.fleet.Sleepers.Wake(ctx, dp.runner.Splitter.Helpers(m.Model)...) // the load names the memory that is missing
		return acquire()
	})
	return lease, err
}

// wakePoll is how often a request that waits for a sleeping node is placed again.
const wakePoll = time.Second

// placeAwake repeats a placement for as long as it chooses a node that is still waking. The request
// thus goes to any node that could serve it sooner. A failed wake shows when the node is called.
func (dp *Dispatcher) placeAwake(ctx context.Context, place func() (Placement, error)) (Placement, error) {
	for {
		p, err := place()
		if err != nil || !dp.fleet.Sleepers.Asleep(p.node) {
			return p, err
		}
		round, cancel := context.WithTimeout(ctx, wakePoll)
		err = dp.fleet.Sleepers.Wake(round, p.node)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return p, nil
		}
		dp.fleet.Router.Release(p.Reservations...)
	}
}
