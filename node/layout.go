package node

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models"
)

const (
	// offerTTL is how long an offer is reused before free memory is read again.
	offerTTL = 2 * time.Second
	// plannedFilesMax bounds the cache of geometries, each a few KiB.
	plannedFilesMax = 1024
	// responseReserve is the most room for a response that justifies a reload. Clients send
	// a max_tokens far above what responses take.
	responseReserve = 4096
)

// layouts is the state behind the choice of each model's context, slots and placement.
type layouts struct {
	listed  sync.Once
	devices []engine.Device

	mu    sync.Mutex
	files map[fileVersion]*plannedFile
	needs map[engine.Spec][]int // context lengths that waiting requests need
}

type fileVersion struct {
	path, variant  string
	size, modified int64
}

// plannedFile caches what was derived from one model file.
type plannedFile struct {
	read     sync.Once
	geometry engine.Geometry

	mu      sync.Mutex
	offer   modelOffer
	offered time.Time
}

// modelOffer is what this node can serve of a model.
type modelOffer struct {
	context, slots int           // of the loaded engine, or as planned
	limit          int           // the longest context, if necessary after a reload
	embedLimit     int           // the same for embeddings and reranking
	memory         engine.Memory // the least that loading it takes
	fits           bool
}

func (n *Node) plannedFile(m models.Model) *plannedFile {
	l, key := &n.layouts, fileVersion{m.Path, m.Variant(), m.Size, m.Modified.UnixNano()}
	l.mu.Lock()
	f := l.files[key]
	if f == nil {
		if l.files == nil || len(l.files) >= plannedFilesMax {
			l.files = map[fileVersion]*plannedFile{}
		}
		f = &plannedFile{}
		l.files[key] = f
	}
	l.mu.Unlock()
	f.read.Do(func() {
		f.geometry = summaryGeometry(m.Info)
		if now, file, err := n.store.Inspect(m.Name); err == nil && now.Path == m.Path {
			f.geometry = fileGeometry(file, m.Info.WeightBytes)
		}
	})
	return f
}

// layoutRequest describes a model and this node's settings; the caller adds the memory.
func (n *Node) layoutRequest(m models.Model, spec engine.Spec) engine.LayoutRequest {
	o := n.engineOptions(m, spec)
	r := engine.LayoutRequest{Model: spec.Name, Trained: m.Info.ContextLength,
		Shape: engine.Shape{Context: o.Context, Sequences: o.Sequences, MicroBatch: o.MicroBatch, KVType: o.KVType, GPULayers: o.GPULayers, Block: o.Block}}
	if spec.Embeddings {
		r.Geometry, r.Shape.Sequences = summaryGeometry(m.Info), 1 // all texts of a batch share one context
		return r
	}
	r.Geometry, r.Reserved = n.plannedFile(m).geometry, n.cfg.KVRAM-n.cachedBytes()
	if n.cfg.Auto.Context {
		r.Shape.Context = 0
	}
	if n.cfg.Auto.Parallel {
		r.Shape.Sequences = 0
	}
	return r
}

// requestAlone is layoutRequest with the memory that there is once other models are unloaded.
func (n *Node) requestAlone(m models.Model, spec engine.Spec) engine.LayoutRequest {
	r := n.layoutRequest(m, spec)
	r.Host, r.Devices = max(0, n.hostMemory()-n.cachedBytes()), n.devices()
	return r
}

// requestNow is layoutRequest with the memory that is free beside the other models.
func (n *Node) requestNow(m models.Model, spec engine.Spec) engine.LayoutRequest {
	r := n.layoutRequest(m, spec)
	r.Host, r.Devices, r.Need = n.pool.Available(spec), n.queryDevices(), n.layouts.need(spec)
	return r
}

// estimate is the memory that the pool must free for a spec. It is that of the minimal
// layout: optional slots and context never evict another model.
func (n *Node) estimate(spec engine.Spec) (engine.Memory, error) {
	m, err := n.store.Resolve(spec.Model)
	if err != nil {
		return engine.Memory{}, err
	}
	r := n.requestAlone(m, spec)
	r.Minimal, r.Need = true, n.layouts.need(spec)
	l, err := engine.PlanLayout(r)
	return charged(l, spec), err
}

// charged is what the pool counts for a layout, including the compute buffers on each GPU.
// Those of an embedding engine are left out: their estimate is mostly logits, which it lacks.
func charged(l engine.Layout, spec engine.Spec) engine.Memory {
	if l.Memory.Device > 0 && !spec.Embeddings {
		l.Memory.Device += l.Memory.Compute * int64(len(l.Offload.GPUs))
	}
	return l.Memory
}

// withLayout applies a layout to the options of a backend.
func withLayout(o llama.Options, l engine.Layout) llama.Options {
	o.GPUs, o.GPULayers, o.GPUSplit = l.Offload.GPUs, l.Offload.Layers, l.Offload.Split
	if o.Embeddings {
		o.Context, o.Batch, o.MicroBatch = l.Shape.Context, l.Shape.Context, l.Shape.MicroBatch
	} else {
		o.Context, o.Sequences, o.CompactWindow, o.CPUExperts = l.Shape.Context, l.Shape.Sequences, l.Shape.CompactWindow, l.Shape.CPUExperts
	}
	return o
}

// offer is what this node can serve of a local model. The caller must not hold n.mu.
func (n *Node) offer(m models.Model) modelOffer {
	o := n.plannedOffer(m)
	n.mu.Lock()
	loaded := n.mu.loaded[generating(m)]
	n.mu.Unlock()
	if loaded != nil {
		o.context, o.slots, o.fits = loaded.reader.context, loaded.slots, true
		if !loaded.canGrow || o.limit < o.context {
			o.limit = o.context
		}
	}
	return o
}

func (n *Node) plannedOffer(m models.Model) modelOffer {
	f, spec := n.plannedFile(m), generating(m)
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.offered) < offerTTL {
		return f.offer
	}
	r := n.requestAlone(m, spec)
	l, err := engine.PlanLayout(r)
	r.Minimal = true
	least, _ := engine.PlanLayout(r) // fails if the plan above does
	o := withLayout(n.engineOptions(m, spec), l)
	f.offer = modelOffer{context: o.Context, slots: o.Sequences, limit: max(o.Context, engine.ContextLimit(r)), memory: charged(least, spec), fits: err == nil}
	f.offer.embedLimit = n.planEmbedLimit(m)
	f.offered = time.Now()
	return f.offer
}

// slotsOf is the number of slots of a model, or 0 if it is not on this machine.
func (n *Node) slotsOf(name string) int {
	m, err := n.store.Resolve(name)
	if err != nil {
		return 0
	}
	return n.offer(m).slots
}

// describeLayout is the layout of a loaded engine in words.
func (n *Node) describeLayout(spec engine.Spec) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	if m := n.mu.loaded[spec]; m != nil {
		return m.layout.String()
	}
	return ""
}

// wouldTake is the least host memory that a model takes on this machine, in bytes.
func (n *Node) wouldTake(m models.Model) int64 { return n.plannedOffer(m).memory.Total() }

// fits reports whether a model could be loaded on this machine at all.
func (n *Node) fits(m models.Model) bool { return n.plannedOffer(m).fits }

// contextNeed is the context that a request should get; maxTokens and numCtx may be 0.
func contextNeed(promptTokens, maxTokens, numCtx int) int {
	return cmp.Or(numCtx, promptTokens+min(cmp.Or(maxTokens, responseReserve), responseReserve))
}

// mustGrow reports whether acquire would reload a model for a request that needs so many tokens.
func (n *Node) mustGrow(m models.Model, loaded *loadedModel, need int) bool {
	return loaded.shorterThan(need) && loaded.shorterThan(n.plannedOffer(m).limit)
}

func (m *loadedModel) shorterThan(need int) bool { return m.canGrow && m.reader.context < need }

// acquire leases the generating engine of a model. If its automatic context is shorter than
// need and a longer one fits, it is reloaded once its running requests have ended, so the
// caller must hold no lease on it.
func (n *Node) acquire(ctx context.Context, m models.Model, need int) (*engine.Lease, error) {
	spec := generating(m)
	if !n.cfg.Auto.Context || need <= 0 {
		return n.pool.Acquire(ctx, spec)
	}
	need = min(need, n.plannedOffer(m).limit)
	defer n.layouts.demand(spec, need)()
	for { // an engine that is planned from here on covers need, or cannot grow
		lease, err := n.pool.Acquire(ctx, spec)
		if err != nil || !n.loaded(lease.Engine()).shorterThan(need) {
			return lease, err
		}
		lease.Retire(fmt.Sprintf("a request needs a context of %d tokens", need))
	}
}

// demand makes loads of a spec cover need until withdraw is called.
func (l *layouts) demand(spec engine.Spec, need int) (withdraw func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.needs == nil {
		l.needs = map[engine.Spec][]int{}
	}
	l.needs[spec] = append(l.needs[spec], need)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.Index(l.needs[spec], need)
		if l.needs[spec] = slices.Delete(l.needs[spec], i, i+1); len(l.needs[spec]) == 0 {
			delete(l.needs, spec)
		}
	}
}

// need is the longest context that a request waits for.
func (l *layouts) need(spec engine.Spec) (most int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, need := range l.needs[spec] {
		most = max(most, need)
	}
	return most
}

// devices are the compute devices of this machine, as if empty. Callers must not modify them.
func (n *Node) devices() []engine.Device {
	l := &n.layouts
	l.listed.Do(func() {
		for _, d := range n.queryDevices() {
			d.FreeBytes = d.TotalBytes
			l.devices = append(l.devices, d)
		}
	})
	return l.devices
}

// queryDevices asks the drivers for free memory, which is too slow for the request path.
func (n *Node) queryDevices() []engine.Device {
	if n.cfg.Devices != nil {
		return n.cfg.Devices()
	}
	return llama.Devices()
}

// hostMemory is what models and the prefix cache may take together, in bytes. Where the
// system does not report available memory, it is the physical memory.
func (n *Node) hostMemory() int64 {
	if n.cfg.HostMemory != nil {
		return n.cfg.HostMemory()
	}
	have := engine.HostCapacity()
	if have == math.MaxInt64 {
		for _, d := range n.devices() {
			if d.Kind == "cpu" && d.TotalBytes > 0 {
				return d.TotalBytes
			}
		}
	}
	return have
}

// cachedBytes is what the prefix cache holds in RAM.
func (n *Node) cachedBytes() int64 {
	if n.keeper == nil {
		return 0
	}
	return n.keeper.store.Stats().RAM.Bytes
}
