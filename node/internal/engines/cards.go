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

// cardSpeeds are the speeds of dedicated GPUs, by description: cards of one model count as equal.
// A zero speed is a failed measurement, which the next start repeats.
type cardSpeeds struct {
	mu     sync.Mutex
	speeds map[string]layout.Speed
}

func (c *cardSpeeds) restore(saved map[string]layout.Speed) {
	for description, speed := range saved {
		if speed.Known() {
			c.set(description, speed)
		}
	}
}

func (c *cardSpeeds) set(description string, speed layout.Speed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.speeds == nil {
		c.speeds = map[string]layout.Speed{}
	}
	c.speeds[description] = speed
}

func (c *cardSpeeds) all() map[string]layout.Speed {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.speeds)
}

// withSpeeds adds what MeasureGPUs has found. It does not modify devices.
func (e *Engine) withSpeeds(devices []engine.Device) []engine.Device {
	if e.guard == nil {
		return devices
	}
	speeds := e.guard.cards.all()
	devices = slices.Clone(devices)
	for i, d := range devices {
		devices[i].Speed = speeds[d.Description]
	}
	return devices
}

// MeasureGPUs gives the dedicated GPUs of a stock engine their speeds, if they are of different
// models. The results are saved, so only a new card or engine takes time.
func (e *Engine) MeasureGPUs(ctx context.Context) {
	g, gpus := e.guard, layout.UsableGPUs(e.Devices())
	differ := slices.ContainsFunc(gpus, func(d engine.Device) bool { return d.Kind == "gpu" && d.Description != gpus[0].Description })
	if g == nil || !differ || g.selector.config.GPULayers == 0 {
		return
	}
	select {
	case g.testing <- struct{}{}:
		defer func() { <-g.testing }()
	case <-ctx.Done():
		return
	}
	s := g.selector
	for _, d := range gpus {
		if _, tried := g.cards.all()[d.Description]; tried {
			continue
		}
		speed, err := measureCard(ctx, g.driver, d)
		if ctx.Err() != nil {
			return
		}
		g.cards.set(d.Description, speed)
		if err != nil {
			s.log.Warn("a GPU could not be measured, and counts as the slowest until the node restarts", "gpu", d.Name, "error", err)
			continue
		}
		s.log.Info("measured a GPU", "gpu", d.Description, "decode_gb_per_second", int(speed.Decode/1e9), "prefill_gb_per_second", int(speed.Prefill/1e9))
		record := s.readSpeeds(e.Dir)
		record.Cards = g.cards.all()
		s.writeSpeeds(record)
	}
}

// measureCard times a few wide layers, up to 2.7 GB in Q4_K_M and half of the GPU's memory: the steps
// of a smaller model would mostly time the host. The weights are zero, so the file is sparse.
func measureCard(ctx context.Context, d engine.Driver, gpu engine.Device) (speed layout.Speed, err error) {
	const layerBytes, layersMax = 450 << 20, 6
	m := gguftest.Llama()
	m.Layers = int(min(max(gpu.TotalBytes/2/layerBytes, 1), layersMax))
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
