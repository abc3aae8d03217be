package engine

import (
	"slices"
	"time"
)

// ResidentKind is what occupies a place in a pool.
type ResidentKind string

// The kinds of residents.
const (
	KindEngine  ResidentKind = "engine"
	KindHead    ResidentKind = "head"    // the engine of a pipeline; its memory is that of its stages
	KindStage   ResidentKind = "stage"   // a reservation
	KindReplica ResidentKind = "replica" // spare memory, which goes first
)

// Resident is an engine or a reservation.
type Resident struct {
	Name       string // of the model, as last requested
	Digest     string // "": not known yet
	Kind       ResidentKind
	Embeddings bool
	Memory     Memory
	// Least is what it would take without optional slots and context; zero: not known.
	Least Memory

	Loading  bool
	Busy     bool          // evicting it means waiting for requests
	Leaving  bool          // it goes as soon as it is idle
	Since    time.Time     // the start of its load
	LoadTime time.Duration // 0 while it is loading
	Demand   float64       // requests per second; see DemandWindow
	Hold     Hold
	Reason   string // why it was loaded
}

// Change is a load or an unload.
type Change struct {
	Resident // Reason is that of the change
	Time     time.Time
	Loaded   bool // false: unloaded or evicted
}

// changesMax is how many changes a pool remembers.
const changesMax = 32

func (v *inventory) describe(m *pooled) Resident {
	r := Resident{Name: m.usage.spec.Model, Digest: m.usage.spec.Digest, Kind: KindEngine, Embeddings: m.spec.Embeddings, Memory: m.memory, Least: m.usage.least,
		Loading: m.loading(), Busy: m.busy(), Leaving: m.leaving != "" || m.state == poolUnloading,
		Since: m.began, LoadTime: m.took, Demand: m.usage.demand(time.Now()), Hold: v.hold(m), Reason: m.reason}
	if r.Name == "" {
		r.Name = m.spec.Name
	}
	switch {
	case m.spare:
		r.Kind = KindReplica
	case m.state == poolReserved:
		r.Kind = KindStage
	case m.memory == Memory{}:
		r.Kind = KindHead
	}
	return r
}

func (v *inventory) describeAll(models []*pooled) (all []Resident) {
	for _, m := range models {
		if m.state != poolUnloading {
			all = append(all, v.describe(m))
		}
	}
	return all
}

func (v *inventory) record(m *pooled, loaded bool, why string) {
	c := Change{Resident: v.describe(m), Time: time.Now(), Loaded: loaded}
	c.Reason = why
	v.changes = append(v.changes[max(0, len(v.changes)+1-changesMax):], c)
}

// Residents lists the engines and reservations in the order in which they would be evicted.
func (p *Pool) Residents() []Resident {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.describeAll(p.mu.evictionOrder(&waiter{}))
}

// Victims lists the residents that loading an engine would evict now. fits is false if not even
// that makes room. have is Capacity, which need not be read anew each time.
func (p *Pool) Victims(memory Memory, have int64) (victims []Resident, fits bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	chosen, fits := p.mu.victims(&waiter{memory: memory}, have)
	return p.mu.describeAll(chosen), fits
}

// Changes lists the last loads and unloads, oldest first.
func (p *Pool) Changes() []Change {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.mu.changes)
}

// LoadedModel is the state of one loaded engine.
type LoadedModel struct {
	Spec     Spec // that it was loaded with
	Latest   Spec // of its last request, with the digest once that is known
	Memory   Memory
	Expires  time.Time // zero: never; while it is leased, as if that ended now
	Draining bool      // it is about to be unloaded: a request may wait for a reload
	Leases   int
	Stats    Stats
	Running  int // Stats.Running
	Queued   int // Stats.Queued
}

// Loaded lists the engines that are ready, in the order of their loads.
func (p *Pool) Loaded() []LoadedModel {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []LoadedModel
	for _, m := range p.mu.models {
		if m.state == poolReady {
			s := m.engine.Stats()
			out = append(out, LoadedModel{Spec: m.spec, Latest: m.usage.spec, Memory: m.memory, Expires: p.mu.expires(m), Leases: m.leases,
				Draining: p.drainingLocked(m), Stats: s, Running: s.Running, Queued: s.Queued})
		}
	}
	return out
}

func (p *Pool) drainingLocked(m *pooled) bool {
	return m.leaving != "" || slices.ContainsFunc(p.mu.waiters, func(w *waiter) bool { return slices.Contains(w.victims, m) && !w.evicts(poolLoading) })
}

// Find returns the Spec with which the engine that serves s was loaded, or is being loaded.
func (p *Pool) Find(s Spec) (Spec, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m := p.mu.find(s); m != nil {
		return m.spec, true
	}
	return Spec{}, false
}
