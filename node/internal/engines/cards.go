package engines

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf/gguftest"
)

// Another program may slow a card while it is measured, and the card would then get no work that
// could show it. So a result holds for cardTrust, and four times as long with each one that agrees.
const (
	cardTrust        = 10 * time.Minute
	cardConfirmedMax = 6 // four weeks
	// cardAgrees is the factor within which two results agree.
	cardAgrees = 1.25
	// cardLoadAge is the age from which a result is renewed before a load, if no pause had room for that.
	cardLoadAge = 24 * time.Hour
)

// cardCheck is the history of a card's speed. Release 0.6.0 stored none.
type cardCheck struct {
	At        time.Time `json:"at"`
	Confirmed int       `json:"confirmed,omitempty"` // results in a row that agreed with the one before
	Slower    bool      `json:"slower,omitempty"`    // the last result was slower, and is not believed yet
}

// card is what is known of one model of GPU.
type card struct {
	speed layout.Speed // zero: it could not be measured
	cardCheck
	tried bool // by this process
}

func (c card) expired(now time.Time) bool {
	return now.Sub(c.At).Abs() >= cardTrust<<(2*min(max(c.Confirmed, 0), cardConfirmedMax))
}

// delaysLoad reports whether a load should wait for a measurement.
func (c card) delaysLoad(now time.Time) bool {
	return !c.tried && c.Confirmed == 0 || c.expired(now) && now.Sub(c.At) >= cardLoadAge
}

// with returns the card after a measurement, whose result is zero if it failed. Other programs only add
// time, so a faster result counts at once, and a slower one when it is repeated.
func (c card) with(result layout.Speed, now time.Time) card {
	faster := func(a, b layout.Speed) bool {
		return a.Decode > cardAgrees*b.Decode || a.Prefill > cardAgrees*b.Prefill
	}
	next := card{speed: c.speed, cardCheck: cardCheck{At: now}, tried: true}
	switch {
	case !result.Known() && c.speed.Known():
		next.Confirmed = c.Confirmed
	case faster(c.speed, result) && c.Slower:
		next.speed = result
	case faster(result, c.speed): // a busy CPU slows the prefill alone
		next.speed = layout.Speed{Prefill: max(result.Prefill, c.speed.Prefill), Decode: max(result.Decode, c.speed.Decode)}
		next.Slower = faster(c.speed, result)
	case faster(c.speed, result):
		next.Slower = true
	case !c.At.IsZero() || c.speed.Known():
		next.Confirmed = c.Confirmed + 1
	}
	return next
}

// cardSpeeds are the dedicated GPUs, by description: cards of one model count as equal.
type cardSpeeds struct {
	mu     sync.Mutex
	cards  map[string]card
	looked time.Time // for room in a pause
}

func (c *cardSpeeds) restore(saved speedRecord) {
	for description, speed := range saved.Cards {
		if speed.Known() {
			c.set(description, card{speed: speed, cardCheck: saved.CardChecks[description]})
		}
	}
}

func (c *cardSpeeds) store(r *speedRecord) {
	r.Cards, r.CardChecks = map[string]layout.Speed{}, map[string]cardCheck{}
	for description, known := range c.all() {
		r.Cards[description] = known.speed
		r.CardChecks[description] = known.cardCheck
	}
}

func (c *cardSpeeds) set(description string, known card) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cards == nil {
		c.cards = map[string]card{}
	}
	c.cards[description] = known
}

func (c *cardSpeeds) all() map[string]card {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.cards)
}

// withSpeeds adds what MeasureGPUs has found. It does not modify devices.
func (e *Engine) withSpeeds(devices []engine.Device) []engine.Device {
	if e.guard == nil {
		return devices
	}
	cards := e.guard.cards.all()
	devices = slices.Clone(devices)
	for i, d := range devices {
		devices[i].Speed = cards[d.Description].speed
	}
	return devices
}

// MeasureGPUs gives the dedicated GPUs of a stock engine their speeds before a load, if they are of
// different models. The results are saved, and RemeasureGPUs renews most of them.
func (e *Engine) MeasureGPUs(ctx context.Context) {
	if e.cardsDiffer() {
		e.measure(ctx, card.delaysLoad)
	}
}

func (c card) unknown(time.Time) bool { return !c.speed.Known() && !c.tried }

// HasUnmeasuredGPU reports whether MeasureUnknownGPUs has something to do.
func (e *Engine) HasUnmeasuredGPU() bool { return e.anyCard(card.unknown) }

// MeasureUnknownGPUs gives a speed to the GPUs of a stock engine that have none, whatever their models are.
func (e *Engine) MeasureUnknownGPUs(ctx context.Context) { e.measure(ctx, card.unknown) }

// GPUSpeed is that of a model which fills all GPUs. It is not Known unless all were measured.
func (e *Engine) GPUSpeed() layout.Speed {
	if e.guard == nil {
		return layout.Speed{}
	}
	cards := e.guard.cards.all()
	var bytes, prefill, decode float64
	for _, d := range layout.UsableGPUs(e.Devices()) {
		speed := cards[d.Description].speed
		bytes += float64(d.TotalBytes)
		prefill += float64(d.TotalBytes) / speed.Prefill
		decode += float64(d.TotalBytes) / speed.Decode
	}
	if speed := (layout.Speed{Prefill: bytes / prefill, Decode: bytes / decode}); speed.Known() {
		return speed
	}
	return layout.Speed{}
}

// GPUsAreDue reports whether RemeasureGPUs has something to do.
func (e *Engine) GPUsAreDue() bool {
	if !e.cardsDiffer() || !e.anyCard(card.expired) {
		return false
	}
	e.guard.cards.mu.Lock()
	defer e.guard.cards.mu.Unlock()
	return time.Since(e.guard.cards.looked) >= cardTrust
}

// RemeasureGPUs renews the results that have expired. The caller keeps the node idle meanwhile.
func (e *Engine) RemeasureGPUs(ctx context.Context) {
	if !e.cardsDiffer() {
		return
	}
	if e.measure(ctx, card.expired); e.guard != nil && ctx.Err() == nil {
		e.guard.cards.mu.Lock()
		defer e.guard.cards.mu.Unlock()
		e.guard.cards.looked = time.Now()
	}
}

// cardsDiffer reports whether the dedicated GPUs are of several models.
func (e *Engine) cardsDiffer() bool {
	gpus := layout.UsableGPUs(e.Devices())
	return slices.ContainsFunc(gpus, func(d engine.Device) bool { return d.Kind == "gpu" && d.Description != gpus[0].Description })
}

// anyCard reports whether the engine measures its GPUs, and one of them is due.
func (e *Engine) anyCard(due func(card, time.Time) bool) bool {
	g, gpus := e.guard, layout.UsableGPUs(e.Devices())
	if g == nil || g.selector.config.GPULayers == 0 {
		return false
	}
	cards := g.cards.all()
	return slices.ContainsFunc(gpus, func(d engine.Device) bool { return due(cards[d.Description], time.Now()) })
}

// measure waits for a measurement that is under way, and then takes those that are due and have room.
func (e *Engine) measure(ctx context.Context, due func(card, time.Time) bool) {
	g := e.guard
	if !e.anyCard(func(card, time.Time) bool { return true }) {
		return
	}
	select {
	case g.testing <- struct{}{}:
		defer func() { <-g.testing }()
	case <-ctx.Done():
		return
	}
	if !e.anyCard(due) {
		return
	}
	s := g.selector
	for _, d := range layout.UsableGPUs(e.Driver.Devices()) {
		known := g.cards.all()[d.Description]
		room := d.FreeBytes > 0 && d.FreeBytes >= min(d.TotalBytes/4*3, int64(probeLayers(d)+2)*probeLayerBytes)
		if !due(known, time.Now()) || !room {
			continue
		}
		speed, err := measureCard(ctx, g.driver, d)
		if ctx.Err() != nil {
			return
		}
		g.cards.set(d.Description, known.with(speed, time.Now()))
		if err != nil {
			s.log.Warn("a GPU could not be measured, and will be tried again; without a result it counts as the slowest", "gpu", d.Name, "error", err)
			continue
		}
		s.log.Info("measured a GPU", "gpu", d.Description, "decode_gb_per_second", int(speed.Decode/1e9), "prefill_gb_per_second", int(speed.Prefill/1e9))
		record := s.readSpeeds(e.Dir)
		g.cards.store(&record)
		s.writeSpeeds(record)
	}
}

const probeLayerBytes, probeLayersMax = 450 << 20, 6

func probeLayers(gpu engine.Device) int {
	return int(min(max(gpu.TotalBytes/2/probeLayerBytes, 1), probeLayersMax))
}

// measureCard times a few wide layers, up to 2.7 GB in Q4_K_M and half of the GPU's memory: the steps
// of a smaller model would mostly time the host. The weights are zero, so the file is sparse.
func measureCard(ctx context.Context, d engine.Driver, gpu engine.Device) (speed layout.Speed, err error) {
	m := gguftest.Llama()
	m.Layers = probeLayers(gpu)
	m.Embedding, m.FF, m.Heads, m.KVHeads, m.HeadDim = 4096, 57344, 32, 8, 128
	header, _, size, err := m.Q4KM(1024).Layout()
	if err != nil {
		return speed, err
	}
	path, remove, err := temporaryModel(func(f *os.File) error {
		if _, err := f.Write(header); err != nil {
			return err
		}
		return f.Truncate(size)
	})
	if err != nil {
		return speed, err
	}
	defer remove()
	err = withModel(ctx, d, engine.LoadOptions{Path: path, Threads: 1, GPULayers: -1, GPUs: []string{gpu.Name}}, func(b engine.Backend) error {
		decode, err := bestRate(ctx, b, 1)
		if err != nil {
			return err
		}
		// A prompt token is no slower than a generated one, so a slow device takes at most 4 s.
		prefill, err := bestRate(ctx, b, int(min(256, 1+4*decode)))
		if err == nil {
			speed = layout.Speed{Prefill: prefill * float64(size), Decode: decode * float64(size)}
		}
		return err
	})
	return speed, err
}

// bestRate is the tokens per second of the fastest of many batches. Compiling kernels, a rising
// clock and other programs only add time.
func bestRate(ctx context.Context, b engine.Backend, tokens int) (float64, error) {
	const roundsMin, roundsMax, budget = 3, 50, time.Second
	// The clock of Windows may not tick during one batch, so a round repeats it until this has passed.
	const roundMin, repeatsMax = 4 * time.Millisecond, 64
	var batch engine.Batch
	for pos := range tokens {
		batch.Add(engine.Token(pos), pos, 0, pos == tokens-1)
	}
	var best float64
	var spent time.Duration
	for round := 0; round < roundsMin || round < roundsMax && spent < budget; round++ {
		var took time.Duration
		var repeats int
		for ; took < roundMin && repeats < repeatsMax; repeats++ {
			b.Remove(0, 0)
			began := time.Now()
			if err := b.Decode(&batch); err != nil {
				return 0, err
			}
			took += time.Since(began)
		}
		if err := context.Cause(ctx); err != nil {
			return 0, err
		}
		best = max(best, float64(repeats*tokens)/max(took, roundMin).Seconds())
		if round > 0 {
			spent += took
		}
	}
	return best, nil
}
