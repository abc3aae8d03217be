// Package runner runs models on this machine. It plans their context, slots and memory,
// loads them through the engine driver, leases engines and vocabularies, and knows whether
// the node is ready.
package runner

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/proc"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/internal/telemetry"
	"tandem/node/models"
)

// Runner owns the engines of this node.
type Runner struct {
	Drivers    Drivers
	Layouts    Layouts
	Supervisor Supervisor
	Readiness  Readiness
	Vocabs     Vocabs

	Pool             *engine.Pool
	HardwareWarnings []Warning
	Splitter         Splitter // nil: models are never split
	// EarlierTrial is the trial of a model's expert cache that a release up to 0.7.0 has stored, without kinds.
	EarlierTrial func(m models.Model) (plain, cached capacity.Result)
	// History is the earlier use of a model in the cluster; nil: none is known.
	History func(model string) capacity.Workload
	// HelpWanted counts the peers that wait for this node's part in a shared prefill.
	HelpWanted atomic.Int32

	env           *proc.Env
	store         *models.Store
	cache         *kvcache.Cache // nil: no prefix cache
	metrics       *telemetry.Metrics
	reportChanged func() // refreshes this node's report to its peers
	fetchHeader   HeaderFetcher
	draftName     atomic.Pointer[string] // of --draft-model; nil: none

	trial          atomic.Pointer[Trial] // nil: none is running
	ramTier        ramTier
	gpuChecks      gpuChecks
	requestEnded   chan struct{} // one slot; wakes watchPlacements
	expectedSplits sync.Map      // keys: the engine.Specs that the pool admits without memory

	mu struct {
		sync.Mutex
		loaded map[engine.Spec]*Model            // while the pool holds it
		past   map[string]telemetry.EngineSample // counters of engines that are gone
	}
}

// HeaderFetcher copies the header of a model that only peers have, and returns its path.
type HeaderFetcher func(context.Context, reports.Target) (string, error)

// New returns a Runner that can plan layouts. It replaces the automatic prefix cache budgets
// in env.Config, so the cache is opened between New and Start.
func New(env *proc.Env, store *models.Store, metrics *telemetry.Metrics, fetchHeader HeaderFetcher, reportChanged func()) *Runner {
	rn := newRunner(env, store)
	rn.metrics, rn.fetchHeader, rn.reportChanged = metrics, fetchHeader, reportChanged
	rn.mu.loaded, rn.mu.past = map[engine.Spec]*Model{}, map[string]telemetry.EngineSample{}
	rn.Readiness.mu.notReady = errors.New("the node is starting")
	rn.HardwareWarnings = rn.Supervisor.hardwareWarnings()
	rn.logWarnings(slices.Concat(rn.HardwareWarnings, rn.unknownGPUWarnings()))
	rn.resolveBudgets(env.Stopping)
	return rn
}

func newRunner(env *proc.Env, store *models.Store) *Runner {
	rn := &Runner{env: env, store: store, requestEnded: make(chan struct{}, 1)}
	rn.Drivers = Drivers{env: env, store: store}
	rn.Layouts = Layouts{runner: rn, env: env, store: store}
	rn.Supervisor = Supervisor{runner: rn, env: env}
	rn.Readiness = Readiness{runner: rn, env: env}
	rn.Vocabs = Vocabs{runner: rn}
	return rn
}

// Start creates the pool, whose engines use cache unless it is nil.
func (rn *Runner) Start(cache *kvcache.Cache) {
	rn.cache = cache
	rn.recordDiskBudget()
	rn.env.Engines().SaveSpeeds()
	rn.Layouts.foreign.observe(rn.env.Engines().Default().RecentDevices(), nil, engine.Spec{})
	c := rn.poolConfig()
	c.Limit = rn.env.Config.MemoryLimit
	rn.Pool = engine.NewPool(rn.withReplicas(c))
	rn.env.Go(rn.watchPlacements)
}

// NoDigestYet is why a model that was just loaded keeps nothing.
const NoDigestYet = "the digest of its file is being computed"

// DigestTimeout is how long a comparison waits for the digest of a model that was
// just loaded, and flushTime for blocks to become visible.
const DigestTimeout = 30 * time.Second

// Model is what the node keeps beside an engine.
type Model struct {
	Projector string // digest of the vision projector; known at least if the prefix cache is on

	Engine *engine.Engine
	Prompt prompt.Model
	Cache  atomic.Pointer[kvcache.Model] // set before the engine is handed out

	Pipeline Pipeline // nil unless the model is split across nodes

	Since time.Time // when it was loaded

	files     *models.Watch        // since before they were opened
	request   engine.LayoutRequest // for which layout was planned
	layout    engine.Layout
	candidate capacity.Candidate
	untried   bool                     // a tensor split could be faster
	crashed   func(*engine.CrashError) // nil unless a trial chose its layout
	slots     int
	canGrow   bool // its context is automatic and was not cut short, so a reload may extend it
	cramped   bool // see Runner.Cramped
	warnings  []Warning
	replicas  replicas
	traffic   *traffic // shared with the replicas
	stretch   stretch
	stopGuard func()     // see GuardLocked
	retire    func()     // unloads a replica
	ranOut    func()     // records a crash for lack of GPU memory; nil for a pipeline or a replica
	placement *placement // nil if no other layout could be faster; shared with the replicas

	speculation Speculation
}

// PrefixCacheState tells whether blocks of a loaded engine are kept, or why they are not.
func (rn *Runner) PrefixCacheState(spec engine.Spec) (bool, string) {
	kept := rn.PrefixCache(spec)
	if kept == nil {
		return false, ""
	}
	return kept.Disabled == "", kept.Disabled
}

// AwaitPrefixCache waits until it is known how the blocks of a model are named.
func AwaitPrefixCache(ctx context.Context, name string, m *Model) (*kvcache.Model, error) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	end := time.NewTimer(DigestTimeout)
	defer end.Stop()
	for m.Cache.Load() == nil {
		select {
		case <-tick.C:
		case <-end.C:
			return nil, contract.Busy(http.StatusServiceUnavailable, DigestTimeout, "model %s: %s; try again later", name, NoDigestYet)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	kept := m.Cache.Load()
	if kept.Disabled != "" {
		return nil, contract.BadRequest("model", "model %s: its prefix cache is disabled: %s", name, kept.Disabled)
	}
	return kept, nil
}

// Loaded is what the node keeps beside an engine that the caller has leased.
func (rn *Runner) Loaded(e *engine.Engine) *Model {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	for _, m := range rn.mu.loaded {
		if m.Engine == e {
			return m
		}
	}
	return &Model{Engine: e}
}

// loadedAs returns the spec with which the engine that serves spec was loaded, perhaps under
// another name.
func (rn *Runner) loadedAs(spec engine.Spec) engine.Spec {
	if found, ok := rn.Pool.Find(spec); ok {
		return found
	}
	return spec
}

// Serving is the loaded engine that serves a spec, or nil. The caller gets no lease on it.
func (rn *Runner) Serving(spec engine.Spec) *Model {
	spec = rn.loadedAs(spec)
	rn.mu.Lock()
	defer rn.mu.Unlock()
	return rn.mu.loaded[spec]
}

// LoadedByName is Serving for the model that has a name now.
func (rn *Runner) LoadedByName(name string) *Model {
	m, err := rn.store.Resolve(name)
	if err != nil {
		return nil
	}
	return rn.Serving(GenerateSpec(m))
}

// IsLoaded tells whether a model can answer at once.
func (rn *Runner) IsLoaded(name string) bool { return rn.LoadedByName(name) != nil }

// ModelOf is the model of a loaded engine, under the name of its last request if that still has
// these weights. If no name has them, only Name is set.
func (rn *Runner) ModelOf(l engine.LoadedModel) models.Model {
	for _, name := range []string{l.Latest.Model, l.Spec.Model} {
		if m, err := rn.store.Resolve(name); err == nil && (l.Latest.SameWeights(GenerateSpec(m)) || l.Latest.SameWeights(EmbedSpec(m))) {
			return m
		}
	}
	return models.Model{Name: l.Spec.Model}
}

// PrefixCaches is PrefixCache for all loaded engines, by name.
func (rn *Runner) PrefixCaches() map[string]*kvcache.Model {
	all := map[string]*kvcache.Model{}
	for _, l := range rn.Pool.Loaded() {
		all[l.Spec.Name] = rn.PrefixCache(l.Spec)
	}
	return all
}

// PrefixCache is how the blocks of a loaded engine are named; nil: it is not loaded.
func (rn *Runner) PrefixCache(spec engine.Spec) *kvcache.Model {
	m := rn.Serving(spec)
	if m == nil {
		return nil
	}
	return m.Cache.Load()
}

// EngineSamples reads all engines, those that are gone included.
func (rn *Runner) EngineSamples() []telemetry.EngineSample {
	byModel := map[string]telemetry.EngineSample{}
	rn.mu.Lock()
	for name, s := range rn.mu.past {
		byModel[name] = s
	}
	for spec, m := range rn.mu.loaded {
		byModel[spec.Name] = byModel[spec.Name].Plus(spec.Name, m.Engine.Stats())
	}
	rn.mu.Unlock()
	out := make([]telemetry.EngineSample, 0, len(byModel))
	for _, s := range byModel {
		out = append(out, s)
	}
	return out
}
