package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models"
	"tandem/node/models/builtin"
	"tandem/node/models/safetensors"
)

// defaultRef is pulled when there is neither --model nor a model on the machine.
const defaultRef = "hf.co/HuggingFaceTB/SmolLM2-135M-Instruct"

// MicroBatch is the most tokens that one pass over the layers takes, however large
// --batch is.
const MicroBatch = 512

// backendOptions are what a model file is opened with.
func (c *Config) backendOptions(path string) llama.Options {
	return llama.Options{Path: path, Context: c.Context, Sequences: c.Parallel,
		Batch: c.Batch, MicroBatch: min(c.Batch, MicroBatch), Block: c.Block, KVType: c.KVType, GPULayers: c.GPULayers, Threads: c.Threads}
}

// prepareDefault makes the models of --model available, or chooses one, and loads
// the first, so that the first request finds it warm.
func (n *Node) prepareDefault(ctx context.Context) {
	defer close(n.defaultTried)
	name, err := n.chooseDefault(ctx)
	if err == nil {
		n.mu.Lock()
		n.mu.defaultModel = name
		n.mu.Unlock()
		n.setReady(fmt.Errorf("model %s is loading", name))
	}
	n.told.changed()
	if err == nil {
		err = n.warm(ctx, name)
	}
	if ctx.Err() == nil {
		n.setReady(err)
	}
}

// chooseDefault is the choice of the default model: --model, else one that is on
// the machine, else what the cluster serves that this node joins, else a small one that
// is pulled, else the one in the program.
func (n *Node) chooseDefault(ctx context.Context) (string, error) {
	for i := len(n.cfg.Models) - 1; i > 0; i-- {
		if _, err := n.provide(ctx, n.cfg.Models[i]); err != nil {
			n.log.Error("model", "ref", n.cfg.Models[i], "error", err)
		}
	}
	if len(n.cfg.Models) > 0 {
		return n.provide(ctx, n.cfg.Models[0])
	}
	if m, ok := n.store.Default(ctx, n.fits); ok {
		n.log.Info("no --model: serving one that is on this machine", "model", m.Name)
		return m.Name, nil
	}
	if ref := n.servedByOthers(ctx); ref != "" {
		name, err := n.provide(ctx, ref)
		if err == nil {
			n.log.Info("no --model: serving what the other nodes serve; --model "+builtin.Name+" copies none", "model", name)
			return name, nil
		}
		n.log.Warn("the model that the other nodes serve could not be copied", "model", ref, "error", err)
	}
	name, err := n.provide(ctx, defaultRef)
	if err == nil {
		return name, nil
	}
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	n.log.Warn("no model on this machine and none could be pulled: the small built-in one answers; `tandem pull` gets others", "tried", defaultRef, "error", err)
	return builtin.Name, nil
}

// joinPatience is how long a node that joins others waits to hear what they serve.
const joinPatience = 10 * time.Second

// servedByOthers is the default model of the nodes that this one joins that fits into
// memory here; "" if there is none.
func (n *Node) servedByOthers(ctx context.Context) string {
	if len(n.cfg.Join) == 0 {
		return ""
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	end := time.NewTimer(joinPatience)
	defer end.Stop()
	for {
		if m, heard := n.peers.served(n.pool.Capacity()); heard {
			return m.Name
		}
		select {
		case <-tick.C:
		case <-end.C:
			return ""
		case <-ctx.Done():
			return ""
		}
	}
}

// provide makes a reference available: a path or a name that is here as it is,
// anything else by pulling it.
func (n *Node) provide(ctx context.Context, ref string) (string, error) {
	if IsPath(ref) {
		m, err := n.store.AddPath(ref)
		return m.Name, err
	}
	if m, err := n.store.Pulled(ref); err == nil || !errors.Is(err, models.ErrNotFound) {
		return m.Name, err
	}
	if m, err := n.store.Resolve(ref); err == nil { // a short name of what is here
		return m.Name, nil
	}
	n.setReady(&pullingError{ref})
	if err := n.awaitDigest(ctx, ref); err != nil {
		return "", err
	}
	shown := time.Time{}
	m, err := n.pull(ctx, ref, func(p models.Progress) {
		if time.Since(shown) > 5*time.Second {
			shown = time.Now()
			n.log.Info("pulling", "ref", ref, "status", p.Status, "bytes", p.Completed, "of", p.Total)
		}
	})
	return m.Name, err
}

// pullingError is why a node is not ready, or has no model yet: the start gets it.
type pullingError struct{ ref string }

func (e *pullingError) Error() string { return fmt.Sprintf("model %s is being pulled", e.ref) }

// means tells whether a request names that model.
func (e *pullingError) means(name string) bool {
	full, err := MeantModel(name, []string{e.ref})
	return name == e.ref || err == nil && full != ""
}

// digestPatience is enough for 60 GB of a hard disk, three quarters of the time idle.
const digestPatience = 30 * time.Minute

// awaitDigest waits while another node that has a model reads its file to know its
// digest: at a start nobody is there to try again.
func (n *Node) awaitDigest(ctx context.Context, ref string) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	end := time.NewTimer(digestPatience)
	defer end.Stop()
	for {
		if m, ok := n.peers.find(ref, false); !ok || m.Digest != "" {
			return nil
		}
		select {
		case <-tick.C:
		case <-end.C:
			return nil // the pull says what is missing
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// warm loads a model and lets it go again; it stays resident.
func (n *Node) warm(ctx context.Context, name string) error {
	m, err := n.store.Resolve(name)
	if err != nil {
		return err
	}
	lease, err := n.pool.Acquire(ctx, generating(m))
	if err != nil {
		return err
	}
	lease.Release(nil)
	return nil
}

// embeddingSuffix tells the two engines of one model apart: one generates, one
// makes embeddings. llama.cpp pools embeddings per context, so they need one each.
const embeddingSuffix = " (embeddings)"

// generating is how the pool knows a model that generates; embedding models have
// one engine only.
func generating(m models.Model) engine.Spec {
	return engine.Spec{Name: m.Name, Model: m.Name, Path: m.Path, Embeddings: m.Info.IsEmbedding, Variant: m.Variant()}
}

// embedding is how the pool knows a model that makes embeddings.
func embedding(m models.Model) engine.Spec {
	if m.Info.IsEmbedding {
		return generating(m)
	}
	return engine.Spec{Name: m.Name + embeddingSuffix, Model: m.Name, Path: m.Path, Embeddings: true, Variant: m.Variant()}
}

// poolConfig wires the pool to this node.
func (n *Node) poolConfig() engine.PoolConfig {
	return engine.PoolConfig{
		MaxLoaded: n.cfg.MaxModels,
		KeepAlive: n.cfg.KeepAlive,
		Load:      n.load,
		Estimate:  n.estimate,
		Unloaded:  n.unloaded,
		GPUBudget: engine.GPUCapacity(n.devices()),
		Host:      n.hostMemory,
		Taken:     n.cachedBytes,
	}
}

// load opens a model for the pool.
func (n *Node) load(ctx context.Context, spec engine.Spec) (*engine.Engine, error) {
	start := time.Now()
	model, err := n.store.Resolve(spec.Model)
	if err != nil {
		return nil, err
	}
	if model.Variant() != spec.Variant {
		return nil, fmt.Errorf("model %s was replaced while it was loading; try again", spec.Model)
	}
	m := &loadedModel{}
	hashed, stopHashing := n.hashModel(spec)
	backend, err := n.openBackend(ctx, model, spec, m)
	if err == nil {
		err = n.startEngine(ctx, spec, backend, hashed, m)
	}
	if err != nil {
		stopHashing()
		err = fmt.Errorf("model %s cannot be loaded: %w", spec.Name, err)
		n.events.emit(ModelFailed{Model: spec.Name, Error: err.Error()})
		return nil, err
	}
	n.mu.Lock()
	n.mu.loaded[spec] = m
	n.mu.Unlock()
	info, kept := m.engine.Info(), m.kept.Load()
	n.events.emit(ModelLoaded{Model: spec.Name, Seconds: time.Since(start).Seconds(), Device: deviceName(info), Context: info.Context, Slots: m.slots})
	n.events.emit(KVReady{Model: spec.Name, BlockTokens: kept.size, BlockBytes: kept.size * kept.shape.Bytes(), Reason: kept.reason})
	n.logWarnings(m.warnings)
	n.told.changed()
	return m.engine, nil
}

// openBackend plans a layout for the memory that is free now and opens the file with it. An
// automatic layout may fill a GPU whose driver needs more than estimated, so a failed load is
// tried once more with a quarter of each GPU's free memory left unused.
func (n *Node) openBackend(ctx context.Context, model models.Model, spec engine.Spec, m *loadedModel) (engine.Backend, error) {
	r := n.requestNow(model, spec)
	layout, err := engine.PlanLayout(r)
	automatic := r.Shape.Context == 0 || r.Shape.Sequences == 0
	if err == nil && automatic && (layout.Memory.Device > 0 || layout.Memory.KV > r.Host/64) { // small loads need not take turns
		defer lockLoads(ctx)()
		r = n.requestNow(model, spec)
		layout, err = engine.PlanLayout(r)
	}
	if err != nil {
		return nil, err
	}
	backend, err := n.openLayout(ctx, model, spec, layout, m)
	if err != nil && ctx.Err() == nil && automatic && layout.Offload.Layers > 0 {
		r.Devices = slices.Clone(r.Devices)
		for i := range r.Devices {
			r.Devices[i].FreeBytes -= r.Devices[i].FreeBytes / 4
		}
		if smaller, refused := engine.PlanLayout(r); refused == nil && smaller.Memory != layout.Memory {
			n.log.Warn("loading failed; retrying with less GPU memory", "model", spec.Name, "error", err)
			backend, err = n.openLayout(ctx, model, spec, smaller, m)
		}
	}
	if err != nil {
		return nil, err
	}
	m.canGrow = r.Shape.Context == 0 && backend.Info().Context >= max(m.layout.Shape.Context, r.Need)
	return backend, nil
}

// openLayout opens a model's file with a layout, and records the outcome in m.
func (n *Node) openLayout(ctx context.Context, model models.Model, spec engine.Spec, layout engine.Layout, m *loadedModel) (engine.Backend, error) {
	n.pool.Charge(spec, charged(layout, spec))
	o := withLayout(n.engineOptions(model, spec), layout)
	n.events.emit(ModelLoading{Model: spec.Name, MemoryBytes: layout.Memory.Total(), Layers: layout.Offload.Reason,
		Context: o.Context, ContextLimit: max(o.Context, engine.ContextLimit(n.requestAlone(model, spec))), Slots: o.Sequences,
		CPUExperts: o.CPUExperts, CompactWindow: o.CompactWindow, KVRAMBytes: n.cfg.KVRAM, KVDiskBytes: n.cfg.KVDisk})
	backend, err := n.cfg.LoadBackend(ctx, o)
	if err != nil {
		return nil, err
	}
	info := backend.Info()
	m.layout, m.slots, m.warnings = layout, min(o.Sequences, info.Sequences, info.Batch), layoutWarnings(spec.Name, layout)
	for _, text := range info.Warnings {
		m.warnings = append(m.warnings, Warning{Code: "backend", Message: spec.Name + ": " + text})
	}
	return backend, nil
}

// startEngine gives m an engine, its chat template and its prefix cache, so that the request
// which loads a model already uses the cache. After an error the backend is closed.
func (n *Node) startEngine(ctx context.Context, spec engine.Spec, backend engine.Backend, hashed <-chan string, m *loadedModel) error {
	info, digest := backend.Info(), ""
	if n.keeper != nil && !info.Pooled && !info.Recurrent { // only the prefix cache needs it
		select {
		case digest = <-hashed:
		case <-ctx.Done():
			backend.Close()
			return context.Cause(ctx)
		}
	}
	var metadata map[string]any
	model, file, err := n.store.Inspect(spec.Model)
	if err == nil && model.Path == spec.Path && model.Variant() == spec.Variant {
		metadata = file.Metadata
		// The fingerprint depends on the context for the sake of LongRoPE. Without its factors
		// KV does not, so every automatic context shares the blocks of the fixed default.
		if n.cfg.Auto.Context && !hasTensor(file, "rope_factors_long.weight") {
			info.Context = min(info.Context, defaultContext)
		}
	} else {
		digest = "" // a newer file has the name, and the digest may be that file's
	}
	format, err := newAnswerFormat(backend.Vocab(), info.ChatTemplate, metadata)
	if err != nil {
		backend.Close()
		return err
	}
	e := engine.New(backend, engine.Config{Parallel: m.slots, QueueLimit: queueLimit(n.cfg.Queue), Hooks: n.engineHooks(spec.Name)})
	m.engine, m.since, m.reader = e, time.Now(), reader{vocab: e.Vocab(), format: format, context: e.Info().Context, pooled: info.Pooled}
	kept := n.keeper.keep(info, model.Info, metadata, digest, n.cfg.Block)
	n.keeper.learn(spec.Name, kept, e.Vocab())
	m.kept.Store(kept)
	return nil
}

// hashModel delivers the digest of a model's file, or "" if it cannot be read. The store
// remembers digests across restarts, so only a new or changed file is read.
func (n *Node) hashModel(spec engine.Spec) (<-chan string, context.CancelFunc) {
	ctx, cancel := context.WithCancel(n.stopping)
	hashed := make(chan string, 1)
	n.goFunc(func() {
		defer cancel()
		digest, err := n.store.Digest(ctx, spec.Model)
		if err != nil && ctx.Err() == nil {
			n.log.Warn("the digest of a model file cannot be made", "model", spec.Name, "error", err)
		}
		n.told.changed() // peers identify the file by its digest
		hashed <- digest
	})
	return hashed, cancel
}

// engineHooks turns what engines tell into events.
func (n *Node) engineHooks(model string) engine.Hooks {
	return engine.Hooks{
		Finished: func(id string, r engine.Result, _ error) {
			if id != compareLabel && id != benchLabel && r.Generated > 0 {
				n.metrics.served(model)
			}
			n.keeper.finished(model, id, r)
		},
		Parked:   func(id string, tokens int) { n.events.emit(RequestParked{ID: id, Model: model, Tokens: tokens}) },
		Retried:  func(id string, err error) { n.events.emit(EngineRetried{ID: id, Model: model, Error: err.Error()}) },
		KVFailed: func(id string, err error) { n.events.emit(KVFailed{ID: id, Model: model, Error: err.Error()}) },
	}
}

// textTokens is how long a text to embed may be at least, if --ctx allows it.
const textTokens = 4096

// engineOptions are what the file of a spec is opened with.
func (n *Node) engineOptions(m models.Model, spec engine.Spec) llama.Options {
	o := n.cfg.backendOptions(spec.Path)
	for _, path := range m.Adapters() {
		o.Adapters = append(o.Adapters, llama.Adapter{Path: path, Scale: 1})
	}
	if spec.Embeddings {
		return withEmbedContext(o, m, max(o.Context, n.layouts.need(spec)))
	}
	return o
}

// unloaded keeps the counters of an engine that is gone.
func (n *Node) unloaded(spec engine.Spec, last engine.Stats, why string) {
	n.mu.Lock()
	sample := n.mu.past[spec.Name].plus(spec.Name, last)
	sample.running, sample.queued, sample.kvUsed, sample.resident = 0, 0, 0, 0
	n.mu.past[spec.Name] = sample
	delete(n.mu.loaded, spec)
	n.mu.Unlock()
	n.events.emit(ModelUnloaded{Model: spec.Name, Reason: why})
}

// unload frees the engines of a model once its running requests have ended.
func (n *Node) unload(ctx context.Context, model string) error { return n.pool.Unload(ctx, model) }

// answerFormat is how conversations become prompts of one model, and its answers
// become messages.
type answerFormat struct {
	plain, tools *chat.Template          // tools is plain unless the file has a template of its own for them
	rerank       string                  // for chat.Template.Pair; "": the model needs none, or is no reranker
	second       engine.Token            // what a reranker adds to the tokens of a document; 0: nothing
	markers      map[engine.Token][]byte // control tokens that answers show as text
	modelfile    *chat.Template          // the TEMPLATE of the model's Modelfile, if any
}

// toolTemplateKey is where some files (those of Hermes) keep a second template,
// for conversations with tools.
const toolTemplateKey = "tokenizer.chat_template.tool_use"

// newAnswerFormat parses the templates of a model: the one of its chats, and the one
// in the metadata of its file, if any.
func newAnswerFormat(v engine.Vocab, source string, metadata map[string]any) (*answerFormat, error) {
	text := func(t engine.Token) string {
		if t < 0 {
			return ""
		}
		return string(v.Piece(t, true))
	}
	options := chat.Options{BOS: text(v.BOS()), EOS: text(v.EOS()), ControlTexts: v.ControlTexts()}
	plain, err := chat.Parse(source, options)
	if err != nil {
		return nil, err
	}
	f := &answerFormat{plain: plain, tools: plain, markers: map[engine.Token][]byte{}}
	f.rerank, _ = metadata[rerankTemplateKey].(string)
	if second, ok := metadata[safetensors.SecondText].(uint32); ok && 2*int64(second) == int64(v.Size()) {
		f.second = engine.Token(second)
	}
	if source, ok := metadata[toolTemplateKey].(string); ok {
		if f.tools, err = chat.Parse(source, options); err != nil {
			return nil, err
		}
	}
	for _, marker := range append(f.plain.Markers(), f.tools.Markers()...) {
		tokens, err := v.Tokenize(marker, true)
		if err == nil && len(tokens) == 1 {
			f.markers[tokens[0]] = []byte(marker)
		}
	}
	return f, nil
}

// loaded is what the node keeps beside an engine that the caller has leased.
func (n *Node) loaded(e *engine.Engine) *loadedModel {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, m := range n.mu.loaded {
		if m.engine == e {
			return m
		}
	}
	return &loadedModel{engine: e}
}

// isLoaded tells whether a model can answer at once.
func (n *Node) isLoaded(model string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.loadedLocked(model) != nil
}

// loadedLocked is what the node keeps beside the engine of a name; nil: there is none.
// After a model got a new file, the engine of the old one may still be there: the newer
// one counts.
func (n *Node) loadedLocked(name string) *loadedModel {
	var newest *loadedModel
	for spec, m := range n.mu.loaded {
		if spec.Name == name && (newest == nil || m.since.After(newest.since)) {
			newest = m
		}
	}
	return newest
}

// isDefault tells whether a model is the one that the node prefers.
func (n *Node) isDefault(model string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return model == n.mu.defaultModel
}

// queueLimit maps 0, "none may wait", to what the engine calls it.
func queueLimit(n int) int {
	if n == 0 {
		return -1
	}
	return n
}

// deviceName is where most of a model runs.
func deviceName(i engine.Info) string {
	for _, d := range i.Devices {
		if d.Kind != "cpu" {
			return d.Description
		}
	}
	return fmt.Sprintf("CPU, %d threads", i.Threads)
}
