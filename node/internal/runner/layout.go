package runner

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/layout"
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
	mu    sync.Mutex
	files map[fileVersion]*plannedFile
	needs []contextNeed

	capacity capacityReading
}

// contextNeed is the context length that a waiting request needs.
type contextNeed struct {
	spec   engine.Spec
	tokens int
}

type fileVersion struct {
	path, variant  string
	size, modified int64
}

// plannedFile caches what was derived from one model file.
type plannedFile struct {
	read     sync.Once
	geometry engine.Geometry
	mtp      string // the file with its multi-token prediction head

	mu      sync.Mutex
	offer   Offer
	offered time.Time
}

// Offer is what this node can serve of a model.
type Offer struct {
	Context, Slots int           // of the loaded engine, or as planned
	Limit          int           // the longest context, if necessary after a reload
	embedLimit     int           // the same for embeddings and reranking
	Memory         engine.Memory // the least that loading it takes
	Fits           bool
}

func (rn *Runner) plannedFile(m models.Model) *plannedFile {
	l, key := &rn.layouts, fileVersion{m.Path, m.Variant(), m.Size, m.Modified.UnixNano()}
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
		if now, file, err := rn.store.Inspect(m.Name); err == nil && now.Path == m.Path {
			f.geometry = Headers.File(file, m.Info.WeightBytes)
			f.mtp, f.geometry.MTP = findMTP(m, file)
		}
	})
	return f
}

// layoutRequest describes a model and this node's settings; the caller adds the memory.
func (rn *Runner) layoutRequest(m models.Model, spec engine.Spec) engine.LayoutRequest {
	o := rn.engineOptions(m, spec)
	r := engine.LayoutRequest{Model: spec.Name, Trained: m.Info.ContextLength, Limit: rn.env.Config.MemoryLimit, AllGPUs: splitsMatrices(o),
		Shape: engine.Shape{Context: o.Context, Sequences: o.Sequences, MicroBatch: o.MicroBatch, KVType: o.KVType, GPULayers: o.GPULayers, Block: o.Block}}
	if spec.Embeddings {
		r.Geometry, r.Shape.Sequences = summaryGeometry(m.Info), 1 // all texts of a batch share one context
		return r
	}
	r.Geometry, r.Reserved = rn.plannedFile(m).geometry, rn.env.Config.KVRAM-rn.cachedBytes()
	r.ExpertBatch = ExpertBatch(rn.env.Config)
	rn.reserveDraft(m, &r.Geometry)
	e, _ := rn.EngineFor(m) // loading reports an unsupported model
	r.Shape.MTP = e.Stock() && o.MTP != ""
	if r.Shape.Stock, r.Shape.Rollback = e.Stock(), o.Rollback; e.Stock() && m.Projector != "" {
		r.Geometry = withProjector(r.Geometry, m.ProjectorBytes)
	}
	if rn.env.Config.Auto.Context {
		r.Shape.Context = 0
	}
	if rn.env.Config.Auto.Parallel {
		r.Shape.Sequences = 0
	}
	return r
}

// splitsMatrices reports whether GPUs compute each layer together, so that more of them are faster.
func splitsMatrices(o engine.LoadOptions) bool {
	return o.SplitMode == "row" || o.SplitMode == "tensor"
}

// requestAlone is layoutRequest with the memory that there is once other models are unloaded.
func (rn *Runner) requestAlone(m models.Model, spec engine.Spec) engine.LayoutRequest {
	r := rn.layoutRequest(m, spec)
	r.Host, r.Devices = max(0, rn.hostMemory()-rn.cachedBytes()), rn.DevicesFor(m)
	return r
}

// requestMinimal is requestAlone for the least layout that covers the waiting requests.
func (rn *Runner) requestMinimal(m models.Model, spec engine.Spec) engine.LayoutRequest {
	r := rn.requestAlone(m, spec)
	r.Minimal, r.Need = true, rn.layouts.need(spec)
	return r
}

// requestNow is layoutRequest with the memory that is free beside the other models.
func (rn *Runner) requestNow(m models.Model, spec engine.Spec) engine.LayoutRequest {
	r := rn.layoutRequest(m, spec)
	r.Host, r.Devices, r.Need = rn.Pool.Available(spec), rn.QueryDevicesFor(m), rn.layouts.need(spec)
	r.Limit = rn.Pool.Allowance(spec)
	if rest, sharing := rn.besideOthers(m, spec); sharing {
		r.Minimal, r.Devices = true, slices.Clone(r.Devices)
		for i := range min(len(r.Devices), len(rest.Devices)) {
			r.Devices[i].FreeBytes = min(r.Devices[i].FreeBytes, rest.Devices[i].FreeBytes)
		}
		return r
	}
	return leavingRoom(r, rn.Pool.Displaced())
}

// estimate is the memory that the pool must free for a spec. It is that of the minimal
// layout: optional slots and context never evict another model.
func (rn *Runner) estimate(spec engine.Spec) (engine.Memory, error) {
	m, err := rn.store.Resolve(spec.Model)
	if err == nil {
		_, err = rn.EngineFor(m) // before another model is evicted for it
	}
	if err != nil {
		return engine.Memory{}, err
	}
	if s := rn.splitOffer(m, spec); s != nil {
		return engine.Memory{}, s.Err // stages reserve their own memory
	}
	r, sharing := rn.besideOthers(m, spec)
	if !sharing {
		r = rn.requestMinimal(m, spec)
	}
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
func withLayout(o engine.LoadOptions, l engine.Layout) engine.LoadOptions {
	o.GPUs, o.GPULayers, o.GPUSplit = l.Offload.GPUs, l.Offload.Layers, l.Offload.Split
	if !l.Shape.MTP {
		o.MTP = ""
	}
	if o.Embeddings {
		o.Context, o.Batch, o.MicroBatch = l.Shape.Context, l.Shape.Context, l.Shape.MicroBatch
	} else {
		o.Context, o.Sequences, o.CompactWindow, o.CPUExperts = l.Shape.Context, l.Shape.Sequences, l.Shape.CompactWindow, l.Shape.CPUExperts
		o.Rollback, o.CPUEncoder = l.Shape.Rollback, l.Shape.CPUEncoder
		o.Batch, o.MicroBatch, o.ExpertCacheBytes = max(o.Batch, l.Shape.MicroBatch), l.Shape.MicroBatch, l.ExpertCache
		if o.MicroBatch > layout.OutputsMax && !o.Stage.Output { // such a stage outputs every row
			o.Outputs = layout.OutputsMax
		}
		if l.Unmapped {
			o.UnmappedBytes = l.Memory.Weights
		}
	}
	return o
}

// Offer is what this node can serve of a local model. The caller must not hold rn.mu.
func (rn *Runner) Offer(m models.Model) Offer {
	o := rn.PlannedOffer(m)
	if loaded := rn.Serving(GenerateSpec(m)); loaded != nil {
		o.Context, o.Slots, o.Fits = loaded.Prompt.Context, loaded.slots+loaded.replicas.slots(), true
		if !loaded.canGrow || o.Limit < o.Context {
			o.Limit = o.Context
		}
	}
	return o
}

// splitOffer is nil unless the engine of a spec is a pipeline.
func (rn *Runner) splitOffer(m models.Model, spec engine.Spec) *SplitOffer {
	if rn.Splitter == nil || spec.Embeddings || !rn.Supports(m) {
		return nil
	}
	return rn.Splitter.Offer(m)
}

// PlannedOffer is LocalOffer, or the offer of a pipeline if the model is split.
func (rn *Runner) PlannedOffer(m models.Model) Offer {
	o := rn.LocalOffer(m)
	if s := rn.splitOffer(m, GenerateSpec(m)); s != nil && s.Err == nil {
		o.Context, o.Slots, o.Limit, o.Fits, o.Memory = s.Context, s.Slots, s.Limit, true, engine.Memory{}
	} else if s != nil {
		o.Fits, o.Limit = false, max(o.Limit, s.Limit)
	}
	return o
}

// LocalOffer is what this node could serve of a model by itself.
func (rn *Runner) LocalOffer(m models.Model) Offer {
	f, spec := rn.plannedFile(m), GenerateSpec(m)
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.offered) < offerTTL {
		return f.offer
	}
	r := rn.requestAlone(m, spec)
	l, err := engine.PlanLayout(r)
	r.Minimal = true
	least, _ := engine.PlanLayout(r) // fails if the plan above does
	o := withLayout(rn.engineOptions(m, spec), l)
	f.offer = Offer{Context: o.Context, Slots: o.Sequences, Limit: max(o.Context, engine.ContextLimit(r)), Memory: charged(least, spec), Fits: err == nil}
	f.offer.embedLimit = rn.planEmbedLimit(m)
	f.offered = time.Now()
	return f.offer
}

// Slots is the number of slots of a model, or 0 if it is not on this machine.
func (rn *Runner) Slots(name string) int {
	m, err := rn.store.Resolve(name)
	if err != nil {
		return 0
	}
	return rn.Offer(m).Slots
}

// DescribeLayout is the layout of a loaded engine in words.
func (rn *Runner) DescribeLayout(spec engine.Spec) string {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	if m := rn.mu.loaded[spec]; m != nil {
		return m.layout.String() + m.replicas.String()
	}
	return ""
}

// MinMemory is the least host memory that a model takes on this machine, in bytes.
func (rn *Runner) MinMemory(m models.Model) int64 { return rn.LocalOffer(m).Memory.Total() }

// Fits reports whether a model could be loaded on this machine at all.
func (rn *Runner) Fits(m models.Model) bool { return rn.Supports(m) && rn.LocalOffer(m).Fits }

// ContextNeed is the context that a request should get; maxTokens and numCtx may be 0.
func ContextNeed(promptTokens, maxTokens, numCtx int) int {
	return cmp.Or(numCtx, promptTokens+min(cmp.Or(maxTokens, responseReserve), responseReserve))
}

// MustGrow reports whether Acquire would reload a model for a request that needs so many tokens.
func (rn *Runner) MustGrow(m models.Model, loaded *Model, need int) bool {
	return loaded.shorterThan(need) && loaded.shorterThan(rn.PlannedOffer(m).Limit)
}

func (m *Model) shorterThan(need int) bool { return m.canGrow && m.Prompt.Context < need }

// Acquire leases the generating engine of a model. If its automatic context is shorter than
// need and a longer one fits, it is reloaded once its running requests have ended, so the
// caller must hold no lease on it.
func (rn *Runner) Acquire(ctx context.Context, m models.Model, need int) (*engine.Lease, error) {
	return rn.acquire(ctx, m, need, rn.Pool.Acquire)
}

// Preload loads a model without a request, and so adds no demand. why is shown as the reason.
// need is as for Acquire. The model then stays as after a request without keep_alive.
func (rn *Runner) Preload(ctx context.Context, m models.Model, need int, why string) error {
	lease, err := rn.acquire(ctx, m, need, rn.preloading(why))
	if err == nil {
		lease.Release(nil)
	}
	return err
}

type acquirer func(context.Context, engine.Spec) (*engine.Lease, error)

func (rn *Runner) preloading(why string) acquirer {
	return func(ctx context.Context, s engine.Spec) (*engine.Lease, error) { return rn.Pool.Preload(ctx, s, why) }
}

func (rn *Runner) acquire(ctx context.Context, m models.Model, need int, take acquirer) (*engine.Lease, error) {
	spec := GenerateSpec(m)
	rn.reclaimGPU(m, spec)
	if !rn.env.Config.Auto.Context || need <= 0 {
		return take(ctx, spec)
	}
	need = min(need, rn.PlannedOffer(m).Limit)
	defer rn.layouts.demand(spec, need)()
	for { // an engine that is planned from here on covers need, or cannot grow
		lease, err := take(ctx, spec)
		if err != nil || !rn.Loaded(lease.Engine()).shorterThan(need) {
			return lease, err
		}
		why := fmt.Sprintf("a request needs a context of %d tokens", need)
		lease.Retire(why)
		take = rn.preloading(why)
	}
}

// AcquireAny is Acquire with a need that is only a guess: it sizes a load, but reloads nothing.
func (rn *Runner) AcquireAny(ctx context.Context, m models.Model, guess int) (*engine.Lease, error) {
	spec := GenerateSpec(m)
	rn.reclaimGPU(m, spec)
	if rn.env.Config.Auto.Context && guess > 0 && guess <= rn.PlannedOffer(m).Limit {
		defer rn.layouts.demand(spec, guess)()
	}
	return rn.Pool.Acquire(ctx, spec)
}

// demand makes loads of a spec cover need until withdraw is called.
func (l *layouts) demand(spec engine.Spec, need int) (withdraw func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := contextNeed{spec, need}
	l.needs = append(l.needs, n)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.Index(l.needs, n)
		l.needs = slices.Delete(l.needs, i, i+1)
	}
}

// need is the longest context that a request waits for.
func (l *layouts) need(spec engine.Spec) (most int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.needs {
		if n.spec.SameWeights(spec) {
			most = max(most, n.tokens)
		}
	}
	return most
}

// Devices are the compute devices of this machine, as if empty. Callers must not modify them.
func (rn *Runner) Devices() []engine.Device {
	return rn.env.Engines().Default().Devices()
}

// QueryDevices asks the drivers for free memory, which is too slow for the request path.
func (rn *Runner) QueryDevices() []engine.Device {
	return rn.env.Engines().Default().Driver.Devices()
}

// hostMemory is what models and the prefix cache may take together, in bytes. Where the
// system does not report available memory, it is the physical memory.
func (rn *Runner) hostMemory() int64 {
	if rn.env.Config.HostMemory != nil {
		return rn.env.Config.HostMemory()
	}
	have := rn.layouts.capacity.recent()
	if have == math.MaxInt64 {
		for _, d := range rn.Devices() {
			if d.Kind == "cpu" && d.TotalBytes > 0 {
				return d.TotalBytes
			}
		}
	}
	return have
}

// cachedBytes is what the prefix cache holds in RAM.
func (rn *Runner) cachedBytes() int64 {
	if rn.cache == nil {
		return 0
	}
	return rn.cache.Store.Stats().RAM.Bytes
}
