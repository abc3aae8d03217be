package household

import (
	"cmp"
	"context"
	"strings"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

const (
	defaultStepTime  = 20 * time.Millisecond
	defaultTokenTime = 500 * time.Microsecond
	defaultLoadTime  = time.Second
)

// GPUSpeedup is how many times as fast as on the CPU a model with layers on a GPU is.
const GPUSpeedup = 5

// Load is one load of a model, or of a part of one.
type Load struct {
	At      time.Time
	Options engine.LoadOptions
}

func (p *process) devices() []engine.Device {
	spec := &p.machine.Spec
	memory := cmp.Or(spec.Memory, defaultMemory)
	devices := []engine.Device{{Name: "CPU", Description: "fake CPU", Kind: "cpu", FreeBytes: memory, TotalBytes: memory}}
	for _, d := range p.cards() {
		d.FreeBytes = max(0, p.gpu.free(d))
		devices = append(devices, d)
	}
	return devices
}

// cards are the GPUs, with the memory that other programs leave.
func (p *process) cards() (all []engine.Device) {
	spec := &p.machine.Spec
	if spec.GPU > 0 {
		all = append(all, engine.Device{Name: "GPU0", Description: "fake GPU", Kind: "gpu", FreeBytes: spec.GPU - p.machine.now().gpuTaken, TotalBytes: spec.GPU})
	}
	return append(all, spec.Cards...)
}

func (p *process) load(ctx context.Context, options llama.Options) (engine.Backend, error) {
	m := p.machine
	if !p.killed.Load() {
		m.mu.Lock()
		m.loads = append(m.loads, Load{time.Now(), engine.LoadOptions(options)})
		m.mu.Unlock()
	}
	o := p.onCPU()
	o.ChatTemplate = p.template(options.Path)
	overwritten := mapFile(options.Path)
	o.Miscompute = func() bool { return m.wrongKV.strikes() || overwritten() }
	onGPU := len(options.GPUs) > 0 && options.GPULayers != 0
	if onGPU {
		o.StepTime /= GPUSpeedup
		o.TokenTime /= GPUSpeedup
	}
	if m.Spec.TuneEngine != nil {
		m.Spec.TuneEngine(engine.LoadOptions(options), &o)
	}
	b, err := enginetest.Load(engine.LoadOptions(options), o)
	if err != nil {
		return nil, err
	}
	if onGPU {
		if err := p.gpu.allocate(p.cards(), b, engine.LoadOptions(options)); err != nil {
			b.Close()
			return nil, err
		}
	}
	select {
	case <-time.After(cmp.Or(m.Spec.LoadTime, defaultLoadTime)):
	case <-ctx.Done():
		b.Close()
		return nil, context.Cause(ctx)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.engines = append(p.engines, b)
	return b, nil
}

func (p *process) loadExperts(path string) (engine.Experts, error) {
	return enginetest.LoadExperts(path, p.onCPU())
}

func (p *process) onCPU() enginetest.Options {
	o := p.machine.Spec.Engine
	o.Miscompute = p.machine.wrongKV.strikes
	if o.StepTime == 0 && o.TokenTime == 0 {
		o.StepTime, o.TokenTime = defaultStepTime, defaultTokenTime
	}
	return o
}

// template is that of the Spec, or else the file's if it extends ChatML, whose control tokens the
// fake vocabulary has.
func (p *process) template(path string) string {
	template := gguftest.ChatML
	if f, err := gguf.Open(path); err == nil && strings.HasPrefix(f.ChatTemplate, template) {
		template = f.ChatTemplate
	}
	return cmp.Or(p.machine.Spec.Engine.ChatTemplate, template)
}

func (p *process) openReader(path string) (engine.VocabReader, error) {
	return reader{p.template(path)}, nil
}

// reader is the vocabulary of the fake engine.
type reader struct{ template string }

func (reader) Vocab() engine.Vocab    { return enginetest.Vocab{} }
func (r reader) ChatTemplate() string { return r.template }
func (reader) ContextTrain() int      { return 0 }
func (reader) Pooled() bool           { return false }
func (reader) Close()                 {}
