package worker

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
	"tandem/node/internal/layout"
)

// Config says how workers are started.
type Config struct {
	// Args are passed to the open function of Main.
	Args []string
	// Command prepares a run of this program, perhaps through a loader; nil: exec.Command.
	Command func(program string, args ...string) *exec.Cmd
	// StallTime is the unit of all time limits; 0: one minute.
	StallTime time.Duration
	// Log gets the workers' output at debug level; nil: discard it.
	Log *slog.Logger
}

// Time limits, in units of Config.StallTime.
const (
	gpuCallLimit = 2
	cpuCallLimit = 10 // a full batch of a large model on a small CPU takes minutes
	loadLimit    = 30 // mapping a large file reports no progress
)

type driver struct {
	config    Config
	library   *library
	inventory atomic.Pointer[inventory] // of the last scan

	rangeFaults sync.Map // by path, why a model computes no ranges of layers
}

// Open starts a worker once to check its driver, and returns a proxy of that driver.
func Open(ctx context.Context, c Config) (engine.Driver, error) {
	c.StallTime, c.Log = cmp.Or(c.StallTime, time.Minute), cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	if c.Command == nil {
		c.Command = exec.Command
	}
	l, found, err := scan(ctx, c, nil)
	if err != nil {
		return nil, err
	}
	d := &driver{config: c, library: l}
	d.inventory.Store(found)
	return d, nil
}

func (d *driver) ID() string          { return d.library.ID }
func (d *driver) DefaultThreads() int { return d.library.Threads }
func (d *driver) UsesAVX2() bool      { return d.library.AVX2 }

// Build implements engine.Inspector. It is zero if the worker's driver is none.
func (d *driver) Build() engine.Build { return d.library.Build }

// Measure implements engine.Inspector.
func (d *driver) Measure(ctx context.Context, o engine.LoadOptions) (engine.Buffers, error) {
	p, r, err := launch(ctx, d.config, d.config.StallTime, &request{Op: opMeasure, Options: portable(o)})
	if err != nil {
		return engine.Buffers{}, err
	}
	p.close()
	return r.Buffers, nil
}

// LoadLibraries does nothing: a worker's driver brings its own.
func (d *driver) LoadLibraries(string) {}

// Devices asks short-lived workers, because a process that has queried a GPU holds some
// of its memory.
func (d *driver) Devices() []engine.Device {
	if last := d.inventory.Load().devices; !slices.ContainsFunc(last, isGPU) {
		return slices.Clone(last)
	}
	return d.Rescan()
}

// Rescan is Devices that starts a worker even if the last one found no GPU.
func (d *driver) Rescan() []engine.Device {
	known := d.inventory.Load().devices
	_, found, err := scan(context.Background(), d.config, known)
	if err != nil {
		d.config.Log.Warn("free GPU memory is unknown; using earlier values", "error", err)
		return slices.Clone(known)
	}
	d.inventory.Store(found)
	return slices.Clone(found.devices)
}

func isGPU(d engine.Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" }

// portable rewrites options for gob, which turns an empty list into nil.
func portable(o engine.LoadOptions) *engine.LoadOptions {
	if o.GPUs != nil && len(o.GPUs) == 0 {
		o.GPULayers = 0
	}
	return &o
}

func (d *driver) Load(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	cards := d.inventory.Load().forLoad(o)
	cards.env = slices.Concat(cards.env, loading.OffloadEnv(o, os.Getenv))
	p, r, err := launch(ctx, cards.config(d.config), loadLimit*d.config.StallTime, &request{Op: opLoad, Options: cards.options(o)})
	if err != nil {
		return nil, cards.explain(err)
	}
	cards.rename(r.Info.Devices)
	b := &backend{driver: d, process: p, info: *r.Info, limit: cpuCallLimit * d.config.StallTime, firstLimit: cpuCallLimit * d.config.StallTime,
		vocab: &vocab{VocabTable: r.Vocab, config: d.config, path: o.Path, first: p}}
	b.info.Engine = cmp.Or(b.info.Engine, d.ID())
	b.withdrawRanges()
	layout.CountUnmapped(p.cmd.Process.Pid, max(o.UnmappedBytes, o.LockedBytes))
	if slices.ContainsFunc(b.info.Devices, isGPU) && o.CPUExperts == 0 && (o.GPULayers < 0 || o.GPULayers >= b.info.Layers) {
		b.limit = gpuCallLimit * d.config.StallTime
	}
	if !slices.ContainsFunc(b.info.Devices, isGPU) || o.CPUEncoder || o.GPULayers >= 0 && o.GPULayers <= b.info.Layers {
		b.encodeLimit = loadLimit * d.config.StallTime
	}
	return b, nil
}

func (d *driver) OpenReader(path string) (engine.VocabReader, error) {
	v := &vocab{config: d.config, path: path}
	p, r, err := v.launch()
	if err != nil {
		return nil, err
	}
	v.VocabTable, v.first = r.Vocab, p
	return reader{v, r.Info}, nil
}

func (d *driver) Bare(ctx context.Context, o engine.LoadOptions, sequences, prompt, generate int) (prefill, decode float64, err error) {
	cards := d.inventory.Load().forLoad(o)
	p, r, err := launch(ctx, cards.config(d.config), loadLimit*d.config.StallTime, &request{Op: opBare, Options: cards.options(o), Work: []int{sequences, prompt, generate}})
	if err != nil {
		return 0, 0, cards.explain(err)
	}
	p.close()
	return r.Rates[0], r.Rates[1], nil
}
