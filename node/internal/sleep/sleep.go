// Package sleep puts this node to sleep when it has no work, and takes the announcements of peers
// that do the same. Package fleet remembers the sleepers and wakes them.
package sleep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform/power"
	"tandem/internal/units"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/hostpower"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/library"
	"tandem/node/internal/mesh"
	"tandem/node/internal/pipeline"
	"tandem/node/internal/planner"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/usage"
	"tandem/node/models"
	"tandem/scheduler"
)

const (
	recheckMin, recheckMax = 50 * time.Millisecond, time.Minute // between two attempts

	failedPause = 10 * time.Minute // after the sleep command has failed
	vacateTime  = 30 * time.Second // to unload all models
	saveTime    = 2 * time.Minute  // to write the prefix cache to disk
	copyPause   = 5 * time.Second  // a peer that copies a model asks for its next piece sooner
)

var (
	errWork    = errors.New("it has work")
	errNoWaker = errors.New("no other node could wake it; that takes one that is awake, in its subnet or with a --wake-command for it")
)

// Parts are the parts of a node that sleep concerns.
type Parts struct {
	Env       *proc.Env
	Mesh      *mesh.Mesh
	Fleet     *fleet.Fleet
	Store     *models.Store
	Cache     *kvcache.Cache // nil: no prefix cache
	Prefills  *kvcache.Prefills
	Runner    *runner.Runner
	Library   *library.Library
	Pipelines *pipeline.Manager
	Planner   *planner.Planner
	Usage     *usage.Store

	ReportChanged func()
	Report        fleet.Reporter
}

// Manager decides when this node sleeps.
type Manager struct {
	Parts
	falling atomic.Bool  // from the announcement until the node is awake again
	calls   atomic.Int32 // HTTP requests in flight that change something

	mu    sync.Mutex
	power reports.Power
}

// New returns a Manager.
func New(p Parts) *Manager { return &Manager{Parts: p} }

// Power is this node's part of its report; nil if it never sleeps.
func (m *Manager) Power() *reports.Power {
	if m.Env.Config.SleepAfter <= 0 {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return new(m.power)
}

// update changes Power, and reports whether it differs now.
func (m *Manager) update(change func(*reports.Power)) bool {
	m.mu.Lock()
	before := m.power
	change(&m.power)
	changed := m.power != before
	m.mu.Unlock()
	if changed {
		m.ReportChanged()
	}
	return changed
}

// Run sleeps whenever the node has been idle for long enough, until it stops. started is closed when
// the first attempt to load the default model has ended.
func (m *Manager) Run(started <-chan struct{}) {
	ctx, after := m.Env.Stopping, m.Env.Config.SleepAfter
	if after <= 0 {
		return
	}
	select {
	case <-started:
	case <-ctx.Done():
	}
	for pause := after; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		err, blocker := m.sleep(ctx), ""
		_, failed := errors.AsType[commandError](err)
		pause = min(after, recheckMax)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil, errors.Is(err, errWork):
			pause = max(after-m.Env.Running.Idle(), recheckMin)
		case failed:
			blocker, pause = err.Error(), failedPause
			m.Env.Log.Warn(blocker, "retry_after", pause)
		default: // two nodes that each rely on the other must not try in step
			blocker, pause = err.Error(), pause/2+rand.N(pause)
		}
		if m.update(func(p *reports.Power) { p.Blocker = blocker }) && blocker != "" && !failed {
			m.Env.Log.Info("staying awake", "reason", blocker)
		}
	}
}

// AwakeFor keeps the node awake while a handler changes something. Reading does not, or an open
// page with its stream of events would.
func (m *Manager) AwakeFor(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			m.calls.Add(1)
			defer m.calls.Add(-1)
		}
		h.ServeHTTP(w, r)
	})
}

type commandError struct{ error }

// blocker is why the node must not sleep now, or nil. It is checked again after every step.
func (m *Manager) blocker() error {
	self, awaited := member.ID(m.Env.ID), m.Planner.Placer.Awaited()
	pinned := func(p scheduler.Placement) bool { return p.Node == self && p.Kind == scheduler.PlacedPin }
	switch {
	case m.Env.Stopping.Err() != nil:
		return proc.ErrStopping
	case m.Env.Running.Idle() < m.Env.Config.SleepAfter, m.Prefills.Count() > 0:
		return errWork
	case m.calls.Load() > 0:
		return errors.New("it is running a command")
	case len(m.Store.Getting()) > 0:
		return errors.New("it is downloading a model")
	case m.Library.PulledWithin(min(copyPause, m.Env.Config.SleepAfter)): // its peers would not know what to wake it for
		return errors.New("it has just pulled a model")
	case m.loading():
		return errors.New("it is loading a model")
	case slices.ContainsFunc(m.Planner.Placer.Plan().Placements, pinned):
		return errors.New("a model is pinned on it")
	case awaited != "":
		return fmt.Errorf("it is the usual time of %s", awaited)
	case m.Cache != nil && m.Cache.LeasedBlocks() > 0:
		return errors.New("a peer is fetching its KV")
	case m.Mesh.IsOpen() && !m.Mesh.Gossip.Self().Serves():
		return errors.New("it is drained or paused")
	}
	return nil
}

func (m *Manager) loading() bool {
	return slices.ContainsFunc(m.Runner.Pool.Residents(), func(r engine.Resident) bool { return r.Loading })
}

// inUse is blocker with the checks that are made only once.
func (m *Manager) inUse(ctx context.Context) error {
	if err := m.blocker(); err != nil {
		return err
	}
	if m.Library.Copying.Idle() < min(copyPause, m.Env.Config.SleepAfter) {
		return errors.New("a peer is copying a model from it")
	}
	if m.Env.Config.Suspend == nil {
		if use := power.InUse(ctx); use != "" {
			return errors.New(use)
		}
	}
	return nil
}

// sleep returns when the node has slept and woken, or with the reason why it did not sleep. The
// node serves throughout: a request that arrives before the command runs ends the attempt.
func (m *Manager) sleep(ctx context.Context) error {
	if err := m.inUse(ctx); err != nil {
		return err
	}
	// A node that has never had a peer is woken by other means.
	alone := !m.Mesh.IsOpen() || len(m.Mesh.Members()) < 2 && len(m.Mesh.Gossip.Away())+len(m.Env.Config.Join) == 0
	var s reports.Sleeper
	if !alone {
		s = *m.WakeData(nil)
		s.Member = m.Mesh.Gossip.Self()
		if err := m.tell(ctx, call{Prepare: true, Sleeper: s}, nil); err != nil {
			return err
		}
	}
	if err := m.vacate(ctx); err != nil {
		return err
	}
	m.Usage.Save()
	if !alone {
		m.Usage.HandOver(ctx)
		defer m.resume()
		if err := m.leave(ctx, s); err != nil {
			return err
		}
	}
	return m.suspend(ctx)
}

// vacate unloads all models, since a GPU's memory may not survive a suspend, and saves the cache.
func (m *Manager) vacate(ctx context.Context) error {
	if err := m.blocker(); err != nil {
		return err
	}
	unload, cancel := context.WithTimeout(ctx, vacateTime)
	defer cancel()
	if err := m.Runner.Pool.Vacate(unload, "the node is going to sleep"); err != nil {
		return cmp.Or(m.blocker(), errors.New("a model did not unload"))
	}
	if m.Cache != nil {
		save, cancel := context.WithTimeout(ctx, saveTime)
		defer cancel()
		m.Cache.Store.Save(save)
	}
	return m.disturbed()
}

// disturbed is blocker for a node that has unloaded its models.
func (m *Manager) disturbed() error {
	if err := m.blocker(); err != nil || len(m.Runner.Pool.Residents()) == 0 {
		return err
	}
	return errors.New("it has just loaded a model")
}

// leave announces the sleep, gives up the vote and disconnects.
func (m *Manager) leave(ctx context.Context, s reports.Sleeper) error {
	m.falling.Store(true)
	blocks, err := m.describe(ctx, &s)
	if err != nil {
		return fmt.Errorf("it cannot list its models and blocks: %w", err)
	}
	if err := m.tell(ctx, call{Sleeper: s}, blocks); err != nil {
		return err
	}
	m.Mesh.Retire(ctx)
	if err := m.disturbed(); err != nil {
		return err
	}
	m.Mesh.Suspend(ctx)
	return m.disturbed()
}

// resume undoes leave. A node that is stopping stays asleep for its peers: the sleep command may
// have been a shutdown.
func (m *Manager) resume() {
	if m.Env.Stopping.Err() != nil {
		return
	}
	m.update(func(p *reports.Power) { p.Wakes++ })
	if err := m.Mesh.Resume(); err != nil {
		m.Env.Log.Error("cannot rejoin the cluster after a sleep; restart this node", "error", err)
	}
	m.Fleet.Power.Resync()
	m.falling.Store(false)
}

func (m *Manager) suspend(ctx context.Context) error {
	run := m.Env.Config.Suspend
	if run == nil {
		run = func(ctx context.Context) (time.Duration, error) {
			return hostpower.Sleep(ctx, cmp.Or(m.Env.Config.SleepCommand, power.SuspendCommand), m.Env.Config.CommandEnvironment())
		}
	}
	m.Env.Log.Info("going to sleep")
	m.Env.Activity.SetSuspended(true)
	asleep, err := run(ctx)
	m.Env.Running.Touch()
	m.Env.Activity.SetSuspended(false)
	m.Usage.Slept(asleep)
	m.update(func(p *reports.Power) { p.SleptSeconds, p.Blocker = p.SleptSeconds+asleep.Seconds(), "" })
	if err != nil {
		return commandError{fmt.Errorf("the sleep command failed: %w", err)}
	}
	m.Env.Log.Info("woken", "asleep_for", units.Seconds(asleep.Seconds()))
	return nil
}
