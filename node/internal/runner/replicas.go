package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/event"
	"tandem/node/models"
)

// replicaRetry is how often a model with concurrent requests looks for GPUs that have become free.
const replicaRetry = 30 * time.Second

// replicas are the copies of a loaded model on other GPUs. They load in the background, and give
// their memory back when another model or node needs it.
type replicas struct {
	stop  context.CancelFunc // nil: the model has none
	tasks sync.WaitGroup

	mu      sync.Mutex
	running []*Model // only Engine, layout, placement, retire and slots are set
}

// withReplicas ties the replicas of each engine to its lifetime in the pool.
func (rn *Runner) withReplicas(c engine.PoolConfig) engine.PoolConfig {
	load, unloaded, others := c.Load, c.Unloaded, &neighbours{}
	c.Load = func(ctx context.Context, spec engine.Spec) (*engine.Engine, error) {
		if rn.env.Config.GPULayers != 0 {
			others.announce(rn.env.Stopping, rn.Drivers.Devices())
			others.awaitGPUs(ctx)
		}
		e, err := load(ctx, spec)
		if err != nil || spec.Embeddings || LoadOptions(rn.env.Config, "").SplitMode != "" {
			return e, err
		}
		if m := rn.Loaded(e); m.Pipeline == nil && len(m.layout.Offload.GPUs) > 0 && !m.layout.Offload.Tensor {
			ctx, m.replicas.stop = context.WithCancel(context.WithoutCancel(ctx)) // requests drain after the pool's context ends
			m.replicas.tasks.Go(func() { rn.replicate(ctx, spec, m, others) })
		}
		return e, nil
	}
	c.Unloaded = func(spec engine.Spec, last engine.Stats, why string) {
		rn.mu.Lock()
		m := rn.mu.loaded[spec]
		rn.mu.Unlock()
		if m != nil && m.replicas.stop != nil {
			m.replicas.stop()
			m.replicas.tasks.Wait()
		}
		unloaded(spec, last, why)
	}
	return c
}

// replicate adds replicas until ctx ends or one fails to load.
func (rn *Runner) replicate(ctx context.Context, spec engine.Spec, first *Model, others *neighbours) {
	for wanted := true; ctx.Err() == nil; {
		if !wanted {
			select {
			case <-time.After(replicaRetry):
				s := first.Engine.Stats()
				wanted = s.Running+s.Queued > 1
			case <-ctx.Done():
			}
			continue
		}
		var err error
		if wanted, err = rn.addReplica(ctx, spec, first, others); err != nil {
			rn.env.Log.Warn("a replica could not be loaded; the model runs on fewer GPUs", "model", spec.Name, "error", err)
			return
		}
	}
}

// addReplica loads one replica if there is room for it.
func (rn *Runner) addReplica(ctx context.Context, spec engine.Spec, first *Model, others *neighbours) (added bool, err error) {
	model, err := rn.store.Resolve(spec.Model)
	if err != nil || !spec.SameWeights(GenerateSpec(model)) || first.files.Outdated() {
		return false, nil // it was deleted or replaced
	}
	taken := slices.Clone(first.layout.Offload.GPUs)
	for _, r := range first.replicas.list() {
		taken = append(taken, r.layout.Offload.GPUs...)
	}
	if _, ok := engine.PlanReplica(rn.Layouts.requestAlone(model, spec), first.layout, taken); !ok {
		return false, nil
	}
	vacate := others.holdReplica()
	defer func() {
		if !added {
			vacate()
		}
	}()
	if others.exist() {
		return false, nil
	}
	defer rn.lockLoads(ctx)()
	r := rn.Layouts.requestUncorrected(model, spec, rn.Drivers.QueryDevicesFor(model))
	r.Host, r.Limit = rn.Pool.Available(engine.Spec{}), rn.Pool.Allowance(engine.Spec{}) // beside the first engine too
	layout, ok := engine.PlanReplica(r, first.layout, taken)
	if !ok {
		return false, nil
	}
	life, retire := context.WithCancel(ctx)
	release, ok := rn.Pool.ReserveSpare(spec.Name, charged(layout, spec), retire)
	if !ok {
		retire()
		return false, nil
	}
	m := &Model{files: first.files, layout: layout, traffic: first.traffic, placement: first.placement, retire: retire}
	backend, err := rn.openReplica(life, model, spec, first.Engine.Info(), m)
	if err != nil {
		if life.Err() != nil {
			err = nil
		}
		retire()
		release()
		return false, err
	}
	replica := first.Engine.AddUnequalReplica(m.Engine, timeFactor(r, layout, first.layout))
	if b, ok := backend.(engine.Supervised); ok {
		b.OnCrash(func(cause *engine.CrashError) {
			replica.Detach()
			retire()
			rn.env.Events.Emit(event.EngineCrashed{Model: spec.Name, Cause: cause.Kind, Error: cause.Detail})
		})
	}
	first.replicas.set(m, true)
	rn.env.Log.Info("replica loaded", "model", spec.Name, "gpus", layout.Offload.GPUs, "slots", m.slots)
	rn.reportChanged()
	first.replicas.tasks.Go(func() {
		defer retire()
		defer vacate()
		pollNeighbours(life, others.exist)
		replica.Close(ctx)
		first.replicas.set(m, false)
		release()
		rn.env.Log.Info("replica unloaded", "model", spec.Name, "gpus", layout.Offload.GPUs)
		rn.reportChanged()
	})
	return true, nil
}

// openReplica starts an engine with m's layout that can stand in for the one that first describes.
func (rn *Runner) openReplica(ctx context.Context, model models.Model, spec engine.Spec, first engine.Info, m *Model) (engine.Backend, error) {
	o := withLayout(rn.Layouts.engineOptions(model, spec), m.layout)
	if first.Vision {
		o.Projector = model.Projector
	}
	backend, err := loadBackend(ctx, rn.Supervisor.ActiveEngine(model).Driver, o, m)
	if err != nil {
		return nil, err
	}
	info := backend.Info()
	m.slots = min(o.Sequences, info.Sequences, info.Batch)
	c := engine.Config{Parallel: m.slots, QueueLimit: queueLimit(rn.env.Config.Queue), Hooks: rn.engineHooks(spec, m)}
	c.CheckWeights = rn.weightsCheck(spec, m.files)
	if m.files.Outdated() {
		err = models.ErrChanged
	} else if info.Context != first.Context || info.Engine != first.Engine || info.StateBytes != first.StateBytes || !slices.Equal(info.KV.Layers, first.KV.Layers) {
		err = errors.New("its context or KV layout differs from that on the first GPU")
	} else {
		err = rn.speculate(ctx, spec, backend, m, &c)
	}
	if err != nil {
		backend.Close()
		return nil, err
	}
	m.Engine = engine.New(backend, c)
	return backend, nil
}

func (r *replicas) list() []*Model {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.running)
}

func (r *replicas) set(m *Model, running bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running = slices.DeleteFunc(r.running, func(other *Model) bool { return other == m }); running {
		r.running = append(r.running, m)
	}
}

func (r *replicas) slots() (n int) {
	for _, m := range r.list() {
		n += m.slots
	}
	return n
}

// String continues the description of a layout.
func (r *replicas) String() string {
	var text strings.Builder
	for _, m := range r.list() {
		fmt.Fprintf(&text, "; replica on %s (%d slots, %d tokens generated)", strings.Join(m.layout.Offload.GPUs, " and "), m.slots, m.Engine.Stats().Generated)
	}
	return text.String()
}
