// Package selfbench knows how fast each model is on this node: it benchmarks idle models,
// stores the results, and corrects them by what requests measure.
package selfbench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// Bench measures models on this node while nobody uses them, so that placement and
// planner have figures before the first request, and better ones than the first few
// steps give. A request that comes ends a measurement at once; another is tried later.
//
// Its goroutine is Run's. Figures are kept in a file, see file.go.
type Bench struct {
	env           *proc.Env
	store         *models.Store
	cache         *kvcache.Cache // nil: no prefix cache
	runner        *runner.Runner
	reportChanged func() // refreshes this node's report to its peers

	asked       atomic.Bool              // for a trial, to which Run gives way
	working     chan struct{}            // full during a round of Run, or that trial
	cachePauses map[string]time.Duration // that the trial of an expert cache waits for, by digest; only Run uses it
	measuring   atomic.Bool

	mu      sync.Mutex
	figures map[string]SelfFigures // by key
	keys    map[string]string      // digest → key
	tried   map[string]time.Time   // by name: the last attempt
	unsaved bool
}

// New reads the results of earlier runs.
func New(env *proc.Env, store *models.Store, cache *kvcache.Cache, runner *runner.Runner, reportChanged func()) *Bench {
	b := &Bench{env: env, store: store, cache: cache, runner: runner, reportChanged: reportChanged,
		figures: map[string]SelfFigures{}, keys: map[string]string{}, tried: map[string]time.Time{}, cachePauses: map[string]time.Duration{}, working: make(chan struct{}, 1)}
	b.load()
	return b
}

// SelfFigures are what was measured of a model on this node: lower quartiles of rounds.
type SelfFigures struct {
	Prefill []PrefillPoint        `json:"prefill"` // by tokens, ascending
	Decode  []reports.DecodePoint `json:"decode"`  // by streams, short contexts; ascending
	// DecodeLong is one stream behind the longest prompt of Prefill.
	DecodeLong reports.DecodePoint `json:"decode_long"`
	Import     float64             `json:"import,omitempty"` // bytes/s from memory into the engine
	Export     float64             `json:"export,omitempty"` // bytes/s from the engine into memory
	Rounds     int                 `json:"rounds"`
	At         time.Time           `json:"at"`

	ExpertCache cacheTrial `json:"expert_cache,omitzero"`
	// Confirmed counts the earlier runs in a row that agree with this one. Faster is the last
	// result that was clearly better. See aging.go.
	Confirmed int          `json:"confirmed,omitempty"`
	Faster    *SelfFigures `json:"faster,omitempty"`

	provisional bool // it is the first, on a machine with a GPU; not stored
}

// PrefillPoint is how long a prompt of so many tokens takes, from an empty context.
type PrefillPoint struct {
	Tokens int     `json:"tokens"`
	Ms     float64 `json:"ms"`
}

const (
	benchRounds = 5
	benchShort  = 64 // tokens of the short prompts
	// benchLong bounds the long ones, and benchTime what one of them may take.
	benchLong = 1024
	benchTime = 600 * time.Millisecond
	// benchPrompt is that of streams whose tokens are timed, of which there are
	// benchTokens, fewer of a slow model.
	benchPrompt    = 16
	benchTokens    = 16
	benchTokensMin = 6
	benchWidthMax  = 8

	// benchPause is between two looks, benchIdle how long a model must have had nothing
	// to do, and benchAgain how long no request must have come before it is measured
	// anew; benchEvery is between two attempts that failed, or two measurements.
	benchPause = 250 * time.Millisecond
	benchIdle  = 2 * time.Second
	benchAgain = time.Minute
	benchEvery = 10 * time.Minute
	// benchKept is how old figures of the file may be; drivers and coolers change.
	benchKept = 30 * 24 * time.Hour
	// benchOff is by what factor requests must differ from the figures.
	benchOff = 1.5
)

// Measuring reports whether a model is being measured now.
func (b *Bench) Measuring() bool { return b.measuring.Load() }

// Run measures what is due until the node stops.
func (b *Bench) Run() {
	if b.env.Config.SelfBench == "off" {
		return
	}
	ctx := b.env.Stopping
	tick := b.env.Activity.NewTicker(benchPause)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		select {
		case b.working <- struct{}{}:
		default:
			continue
		}
		for _, m := range b.runner.Pool.Loaded() {
			model, err := b.store.Resolve(m.Spec.Model)
			if err == nil && ctx.Err() == nil && !m.Spec.Embeddings && b.due(model, m.Stats) {
				release := b.env.Activity.Hold()
				b.measure(ctx, model, m)
				release()
				break // it took a while: others may have been unloaded
			}
			if err == nil && ctx.Err() == nil && b.tryExpertCache(ctx, model, m) {
				break
			}
		}
		<-b.working
		b.save()
	}
}

// quiet tells whether nothing is computed here. Requests that other nodes answer do not
// count: they may go there only because nothing better than their last rush is known of this
// one.
func (b *Bench) quiet() bool {
	if b.asked.Load() || b.runner.Pool.Waiting() > 0 || b.runner.Pool.Borrowed() || b.runner.HelpWanted.Load() > 0 {
		return false
	}
	// A spot check comes first. It cannot interrupt the benchmark of a split model by itself,
	// because a stage counts those steps as work.
	if b.cache != nil && b.cache.Sampler.Due.Load() {
		return false
	}
	return !slices.ContainsFunc(b.runner.Pool.Loaded(), func(m engine.LoadedModel) bool { return m.Running+m.Queued > 0 })
}

// due tells whether a model is to be measured now.
func (b *Bench) due(m models.Model, st engine.Stats) bool {
	if !b.quiet() {
		return false
	}
	now := time.Now()
	idle := now.Sub(st.Used)
	b.mu.Lock()
	defer b.mu.Unlock()
	f, known := b.figures[b.keyLocked(m)]
	switch {
	case !st.Used.IsZero() && idle < benchIdle:
		return false
	case !known || now.Sub(f.At) > benchKept || f.disproved(st):
		// One that gave way is tried again at the next idle moment.
		return now.Sub(b.tried[m.Name]) > benchIdle
	case idle < benchAgain || now.Sub(f.At) < f.interval() || now.Sub(b.tried[m.Name]) < f.interval():
		return false
	}
	return f.doubtful(st) || f.expired(now)
}

// doubtful tells whether requests since say something else. Then they would be believed
// for as long as the model is loaded, also when what slowed them down is over, and keep
// others away that could tell.
func (f *SelfFigures) doubtful(st engine.Stats) bool {
	off := func(a, b float64) bool { return a > 0 && b > 0 && (a > b*benchOff || b > a*benchOff) }
	first, _ := f.prefillLine()
	prefill := st.TokensKnown > 0 && off(proc.Milliseconds(st.TokenTime), first)
	decode := st.StepsKnown > 0 && off(proc.Milliseconds(st.StepTime), f.paceOf(st))
	return prefill || decode
}

// Results gives the figures of a model.
func (b *Bench) Results(m models.Model) (SelfFigures, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f, ok := b.figures[b.keyLocked(m)]
	return f.current(time.Now()), ok
}

// keyLocked is what figures hold for: the file, the machine and the settings that
// shape speed. Until the digest of the file is known it holds for this process.
func (b *Bench) keyLocked(m models.Model) string {
	suffix := ""
	if e := b.runner.Supervisor.ActiveEngine(m); e.Stock() { // builds of one version differ in speed
		suffix = " engine " + e.Driver.ID() + " in " + e.Dir
	}
	if b.runner.Cramped(m) { // its rates must not pass for those of the usual layout
		suffix += " cramped"
	}
	if m.Digest == "" {
		return unnamed + m.Path + suffix
	}
	key, ok := b.keys[m.Digest+suffix]
	if !ok {
		key = b.benchKey(m) + suffix
		b.keys[m.Digest+suffix] = key
	}
	if f, ok := b.figures[unnamed+m.Path+suffix]; ok {
		delete(b.figures, unnamed+m.Path+suffix)
		b.figures[key], b.unsaved = f, true
	}
	return key
}

// unnamed begins the keys of models whose digest is not known yet.
const unnamed = "path "

func (b *Bench) benchKey(m models.Model) string {
	c := &b.env.Config
	var devices []string
	for _, d := range b.runner.Supervisor.ActiveEngine(m).Devices() {
		devices = append(devices, deviceKey(d))
	}
	threads := c.Threads
	if threads == 0 {
		threads = b.env.Driver.DefaultThreads()
	}
	return fmt.Sprintf("%s %s/%d [%s] ctx %d parallel %d batch %d kv %s gpu %d threads %d", m.Digest, runtime.GOARCH, runtime.NumCPU(),
		strings.Join(devices, "; "), c.Context, c.Parallel, c.Batch, c.KVType, c.GPULayers, threads)
}

// deviceKey names a device in the key of saved rates. GPU rates saved without the
// suffix timed only the submission of a step; they never match and are measured again.
func deviceKey(d engine.Device) string {
	key := d.Kind + " " + d.Description
	if isGPU(d) {
		key += " (synchronized)"
	}
	return key
}

func isGPU(d engine.Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" }

// measure measures one model, unless somebody wants something meanwhile. The model
// stays loaded no longer for it.
func (b *Bench) measure(ctx context.Context, model models.Model, m engine.LoadedModel) {
	b.mu.Lock()
	b.tried[model.Name] = time.Now()
	b.mu.Unlock()
	lease := b.runner.Pool.Borrow(m.Spec)
	if lease == nil {
		return
	}
	defer lease.Release(nil)
	if lease.Engine().Info().Pooled {
		return
	}
	ctx, end := b.untilWanted(ctx)
	defer end()
	b.measuring.Store(true)
	defer b.measuring.Store(false)
	begin := time.Now()
	_, known := b.Results(model)
	one := measurement{model: m.Spec.Name, engine: lease.Engine(), loaded: b.runner.Loaded(lease.Engine()), first: !known}
	f, err := one.run(ctx)
	if err != nil {
		b.env.Log.Debug("the self-benchmark did not finish", "model", m.Spec.Name, "error", err)
		if !errors.Is(err, engine.ErrGaveWay) { // it will fail again
			b.mu.Lock()
			b.tried[model.Name] = time.Now().Add(benchEvery)
			b.mu.Unlock()
		}
		return
	}
	f.At = time.Now()
	f.provisional = !known && slices.ContainsFunc(b.runner.Supervisor.ActiveEngine(model).Devices(), isGPU)
	lease.Engine().ForgetRates()
	b.mu.Lock()
	key := b.keyLocked(model)
	f.keepWider(b.figures[key])
	f.ExpertCache = b.figures[key].ExpertCache
	f.follow(b.figures[key])
	b.figures[key], b.unsaved = f, true
	b.mu.Unlock()
	b.reportChanged()
	first, doubles := f.prefillLine()
	b.env.Events.Emit(event.SelfMeasured{Model: m.Spec.Name, Seconds: time.Since(begin).Seconds(), PrefillRate: 1000 / first, PrefillDoubles: doubles,
		DecodeRate: 1000 / f.Decode[0].Ms, ImportRate: f.Import, ExportRate: f.Export})
}

// keepWider takes over from older figures how long tokens take beside more streams than
// were measured now, in proportion.
func (f *SelfFigures) keepWider(old SelfFigures) {
	if len(old.Decode) == 0 {
		return
	}
	last, change := f.Decode[len(f.Decode)-1].Streams, f.Decode[0].Ms/old.Decode[0].Ms
	for _, p := range old.Decode {
		if p.Streams > last {
			p.Ms *= change
			f.Decode = append(f.Decode, p)
		}
	}
}

// untilWanted is a context that ends when somebody wants something of this machine.
// Requests of the model itself end a measurement faster, in the engine.
func (b *Bench) untilWanted(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				if !b.quiet() {
					cancel(engine.ErrGaveWay)
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, func() { cancel(nil); <-ended }
}

// measurement is one under way.
type measurement struct {
	model  string
	engine *engine.Engine
	loaded *runner.Model
	first  bool // nothing is known of the model yet
	rounds int
	// foreground makes its requests ordinary ones, which give way to nothing.
	foreground bool
}

// run measures everything. Rounds alternate between what is measured, so that a slow
// moment of the machine hits few rounds of each, and the quartile drops those.
func (m *measurement) run(ctx context.Context) (SelfFigures, error) {
	m.rounds = benchRounds
	info, st := m.engine.Info(), m.engine.Stats()
	if info.Context < 2*benchPrompt+benchTokens {
		return SelfFigures{}, errors.New("the context is too short to measure anything")
	}
	short := min(benchShort, info.Context/4)
	// The first run is not counted: it is slow, and tells how much there is time for.
	if _, err := m.stream(ctx, short, 2, nil); err != nil {
		return SelfFigures{}, err
	}
	first, err := m.stream(ctx, short, benchTokensMin, nil)
	if err != nil {
		return SelfFigures{}, err
	}
	long := min(benchLong, info.Context*3/4, int(float64(short)*float64(benchTime)/float64(max(first.Prefill, time.Microsecond))))
	long = max(long, min(2*short, info.Context*3/4))
	if info.CopiesWeights { // a shorter prompt takes nearly as long, and would understate the rate
		long = max(long, min(info.ChunkMin, info.Context*3/4))
	}
	step := first.Decode / time.Duration(max(1, first.Generated-1))
	tokens := min(max(int(benchTime/max(step, time.Microsecond)), benchTokensMin), benchTokens)
	widths := []int{1}
	// Other streams take rows that users come back to; where those are kept in blocks that
	// costs little, once.
	kept := m.loaded.Cache.Load()
	if st.Resident == 0 || m.first && kept != nil && kept.Disabled == "" {
		for w := 2; w <= min(st.Slots, m.engine.Info().Sequences, benchWidthMax); w *= 2 { // replicas take no background requests
			widths = append(widths, w)
		}
	}
	shorts, longs, behind, steps := []float64{}, []float64{}, []float64{}, make([][]float64, len(widths))
	for range m.rounds {
		s, err := m.stream(ctx, short, 1, nil)
		if err != nil {
			return SelfFigures{}, err
		}
		l, err := m.stream(ctx, long, benchTokensMin, nil)
		if err != nil {
			return SelfFigures{}, err
		}
		shorts, longs, behind = append(shorts, measuredMs(s.Prefill)), append(longs, measuredMs(l.Prefill)), append(behind, tokenMs(l))
		for i, w := range widths {
			ms, err := m.streams(ctx, w, tokens)
			if err != nil {
				return SelfFigures{}, err
			}
			steps[i] = append(steps[i], ms)
		}
	}
	f := SelfFigures{Rounds: m.rounds, Prefill: []PrefillPoint{{short, quartileOf(shorts)}, {long, quartileOf(longs)}},
		DecodeLong: reports.DecodePoint{Streams: 1, Context: long, Ms: quartileOf(behind)}}
	for i, w := range widths {
		f.Decode = append(f.Decode, reports.DecodePoint{Streams: w, Context: benchPrompt, Ms: quartileOf(steps[i])})
	}
	if err := f.validate(); err != nil {
		return f, err
	}
	f.Import, f.Export, err = m.rows(ctx, long)
	return f, err
}

// stream computes one prompt and some tokens behind it.
func (m *measurement) stream(ctx context.Context, prompt, generate int, blocks engine.Blocks) (engine.Result, error) {
	tokens, err := kvcache.SyntheticTokens(m.engine.Vocab(), prompt)
	if err != nil {
		return engine.Result{}, err
	}
	return m.compute(ctx, engine.Request{Tokens: tokens, MaxTokens: generate, NoReuse: true, Blocks: blocks})
}

func (m *measurement) compute(ctx context.Context, r engine.Request) (engine.Result, error) {
	seq, err := m.submit(ctx, r)
	if err != nil {
		return engine.Result{}, err
	}
	return finishBench(ctx, seq)
}

func (m *measurement) submit(ctx context.Context, r engine.Request) (*engine.Sequence, error) {
	r.Label, r.Background = kvcache.BenchLabel, !m.foreground
	r.Sampling = engine.Greedy()
	r.Sampling.IgnoreEOS = true
	if r.Salt == "" {
		r.Salt = kvcache.BenchLabel + " " + rand.Text()
	}
	return m.engine.Submit(ctx, r)
}

func finishBench(ctx context.Context, seq *engine.Sequence) (engine.Result, error) {
	for {
		switch _, err := seq.Next(ctx); {
		case errors.Is(err, io.EOF):
			return seq.Result(), nil
		case err != nil:
			return engine.Result{}, err
		}
	}
}

// streams is the time between tokens, in ms, of streams side by side.
func (m *measurement) streams(ctx context.Context, width, generate int) (float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	var sequences []*engine.Sequence
	defer func() {
		cancel()
		for _, s := range sequences {
			s.Wait()
		}
	}()
	for range width {
		tokens, err := kvcache.SyntheticTokens(m.engine.Vocab(), benchPrompt)
		if err != nil {
			return 0, err
		}
		seq, err := m.submit(ctx, engine.Request{Tokens: tokens, MaxTokens: generate, NoReuse: true})
		if err != nil {
			return 0, err
		}
		sequences = append(sequences, seq)
	}
	var each []float64
	for _, seq := range sequences {
		r, err := finishBench(ctx, seq)
		if err != nil {
			return 0, err
		}
		each = append(each, tokenMs(r))
	}
	return quartileOf(each), nil
}

// rows has the rows of a prompt taken out and put back; 0: they are not kept. What it
// leaves in the tiers is evicted.
func (m *measurement) rows(ctx context.Context, tokens int) (imported, exported float64, err error) {
	kept := m.loaded.Cache.Load()
	if kept == nil || kept.Disabled != "" {
		return 0, 0, nil
	}
	if tokens = max(tokens, 2*kept.BlockTokens+1); tokens >= m.engine.Info().Context {
		return 0, 0, nil
	}
	prompt, err := kvcache.SyntheticTokens(m.engine.Vocab(), tokens)
	if err != nil {
		return 0, 0, err
	}
	c := kvcache.Comparison{Engine: m.engine, Model: kept, Prompt: prompt}
	tenant := kvcache.BenchLabel + " " + rand.Text()
	defer c.Evict(tenant)
	if _, err = m.compute(ctx, engine.Request{Tokens: prompt, MaxTokens: 1, NoReuse: true, Blocks: c.Blocks(tenant)}); err != nil {
		return 0, 0, err
	}
	if err = c.Flush(ctx); err != nil {
		return 0, 0, err
	}
	if _, err = m.compute(ctx, engine.Request{Tokens: prompt, MaxTokens: 1, Blocks: c.Blocks(tenant), AlwaysRestore: true}); err != nil {
		return 0, 0, err
	}
	st := m.engine.Stats()
	return st.RestoreRate, st.ExportRate, nil
}

func tokenMs(r engine.Result) float64 {
	return measuredMs(r.Decode) / float64(max(1, r.Generated-1))
}

// measuredMs is never 0, although the clock of Windows may not tick during a small model's work.
func measuredMs(d time.Duration) float64 { return proc.Milliseconds(cmp.Or(d, 100*time.Microsecond)) }

// quartileOf is the value that a quarter is not above. Other programs only add to a
// time, so of a few rounds the better ones tell what the machine can do; the very best
// one may be chance.
func quartileOf(list []float64) float64 {
	if len(list) == 0 {
		return 0
	}
	list = slices.Sorted(slices.Values(list))
	return list[(len(list)-1)/4]
}

// prefillLine is the time of a prompt's first token, in ms, and the position at which
// one takes twice as long; 0: no slope can be told from noise.
func (f *SelfFigures) prefillLine() (first, doubles float64) {
	a, b := f.Prefill[0], f.Prefill[len(f.Prefill)-1]
	near, far := a.Ms/float64(a.Tokens), b.Ms/float64(b.Tokens)
	if far < near*slopeMin || b.Tokens == a.Tokens {
		return far, 0
	}
	slope := (far - near) / (float64(b.Tokens-a.Tokens) / 2)
	start := max(near-slope*float64(a.Tokens)/2, near/2)
	if start/slope < engine.DoublesMin {
		return far, 0
	}
	return start, start / slope
}

// decodeDoubles is the context at which a token takes twice as long as in a short one;
// 0: no slope can be told from noise.
func (f *SelfFigures) decodeDoubles() float64 {
	near, far := f.Decode[0], f.DecodeLong
	if far.Context <= near.Context || far.Ms < near.Ms*slopeMin {
		return 0
	}
	doubles := near.Ms * float64(far.Context-near.Context) / (far.Ms - near.Ms)
	if doubles < engine.DoublesMin {
		return 0
	}
	return doubles
}

// slopeMin is how much longer something must take to say that it grows.
const slopeMin = 1.05

// paceOf is what was measured for steps as wide, and with as much context, as those of
// requests lately.
func (f *SelfFigures) paceOf(st engine.Stats) float64 {
	pace := f.paceAt(st.StepWidth)
	if doubles := f.decodeDoubles(); doubles > 0 {
		pace *= 1 + max(0, st.StepContext-float64(f.Decode[0].Context))/doubles
	}
	return pace
}

// paceAt is the time between tokens with some streams.
func (f *SelfFigures) paceAt(streams float64) float64 {
	return capacity.StepTime(f.Decode, max(1, streams), func(p reports.DecodePoint) (int, float64) { return p.Streams, p.Ms })
}
