package enginepath

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/storedir"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
)

// These are assumed, as are the speeds of the devices.
const (
	prefillDoubles = 90_000 // the position at which a prompt token takes twice as long
	importRate     = 2e9    // bytes/s from RAM into an engine
	diskRate       = 1e9    // bytes/s, unless a machine has another disk
	loadShare      = 0.8    // of the disk's rate
	gameSpeed      = 0.5    // the share of a GPU that a game leaves
)

type device struct {
	name            string
	prefill, decode float64 // tokens/s of model27B, in an empty context
	bandwidth       float64 // of its memory, in bytes/s
	memory          int64
}

var (
	rtx4090    = device{"RTX 4090", 2400, 44, 1008e9, 24 << 30}
	rtx3090    = device{"RTX 3090", 1200, 38, 936e9, 24 << 30}
	rtx5070Ti  = device{"RTX 5070 Ti", 1500, 37, 896e9, 16 << 30}
	rtx4060Ti  = device{"RTX 4060 Ti", 750, 14, 288e9, 16 << 30}
	rtx3060    = device{"RTX 3060", 450, 17, 360e9, 12 << 30}
	rtx4060    = device{"RTX 4060", 550, 13, 272e9, 8 << 30}
	twoRTX3060 = device{"two RTX 3060", 600, 17, 360e9, 24 << 30}
	strixHalo  = device{"Strix Halo", 330, 12, 256e9, 96 << 30}
	m4Max      = device{"M4 Max", 220, 22, 546e9, 48 << 30}
	m4Pro      = device{"M4 Pro", 110, 12, 273e9, 18 << 30}
	onlyCPU    = device{"CPU", 25, 3, 60e9, 0}
	// hostCPU computes the layers that are not on the GPU, which still helps with their prefill.
	hostCPU = device{prefill: 250, decode: 3, bandwidth: 60e9}
)

func (d device) worker(m *model) worker {
	const usable = 0.8 // of the bandwidth
	return worker{PrefillRate: d.prefill / m.effort(), slope: 1.0 / prefillDoubles, StepMs: 1000 / d.decode * m.effort(),
		ContextMs: 1000 * modelKVBytes / (usable * d.bandwidth)}
}

// holds reports whether all of a model fits on the GPU, with generatedContext.
func (d device) holds(m *model) bool { return m.bytes+3584<<20 <= d.memory }

type machineSpec struct {
	device   device
	disk     float64 // bytes/s; 0: diskRate
	gigabits float64 // 0: one
	// history starts the machine, and plays what happened to it before the work. nil only starts it.
	history func(m *machine)
}

// measuredAt lets another program leave a share of the GPU's speed, until the node has measured itself.
func measuredAt(speed float64) func(*machine) {
	return func(m *machine) {
		m.setSpeed(speed)
		m.startMeasured()
		m.setSpeed(1)
	}
}

// loadsDuringGame loads the model beside a game that takes most of the GPU's memory, and then ends.
func loadsDuringGame(m *machine) {
	m.SetGPUTaken(18 << 30)
	m.startMeasured()
	m.SetGPUTaken(0)
}

// startsWithOtherModel has used the model on an earlier day.
func startsWithOtherModel(m *machine) {
	m.startMeasured()
	m.Shutdown()
	m.Spec.Flags = m.home.flags(m.house.WriteModel("other", modelHeader(1).Bytes()))
	m.startMeasured()
}

// machine adds the times of a device and of a disk to a machine of the household.
type machine struct {
	*household.Machine
	machineSpec
	house *household.House
	home  *home

	mu        sync.Mutex
	speed     float64                    // the share of the device that other programs leave
	computing map[*placedModel]time.Time // when the latest step of each ends
	diskIdle  time.Time
}

// flags depart from the defaults where the node would misjudge the fake, whose KV is smaller than the
// model's and whose text no draft can guess. On a saturated TCP link, 0.6.0 would stop virtual time.
// With the engine named, a node does not keep looking for another one.
func (h *home) flags(model string) string {
	return fmt.Sprintf("--model %s --ctx %d --kv-ram %dKiB --kv-transport quic --speculate off --engine embedded", model, h.context, modelContext*kvBytes>>10)
}

func (h *home) startMachine(t *testing.T, house *household.House, name string, spec machineSpec, alone bool) *machine {
	spec.disk = cmp.Or(spec.disk, diskRate)
	m := &machine{machineSpec: spec, house: house, home: h, speed: 1, computing: map[*placedModel]time.Time{}}
	link := household.Gigabit
	link.BitsPerSecond *= cmp.Or(spec.gigabits, 1)
	link.SidePort = peerPort // KV has connections of its own
	link.SideBitsPerSecond = link.BitsPerSecond * kvScale
	// Without a StepTime, the household would choose one.
	fake := enginetest.Options{StepTime: 1, KVLayers: kvBytes / 32, Layers: modelLayers, CutWidth: int(modelWidth * kvScale)}
	m.Machine = house.Add(household.Spec{Name: name, Alone: alone, Flags: h.flags(h.models[0].name), Link: link,
		Memory: 64 << 30, GPU: max(0, spec.device.memory-h.unseenKV), Engine: fake, TuneEngine: m.tuneEngine, LoadTime: 1, Configure: m.configure})
	// Without a chunk list, the node would read a whole model to make one. No peer asks for it.
	writeFile(t, filepath.Join(m.DataDir(), "models", storedir.Mark), nil)
	for _, model := range h.models {
		writeFile(t, filepath.Join(m.DataDir(), "models", "chunks", model.digest), nil)
	}
	if spec.history == nil {
		m.startMeasured()
	} else {
		spec.history(m)
	}
	return m
}

func (m *machine) configure(c *node.Config) {
	c.ProbeSize = int64(probeBytes * kvScale)
	c.KVDiskDelay = func(bytes int) { time.Sleep(m.queueOnDisk(transferTime(bytes, m.disk))) }
	// Without room for slices, which it would really write, a stage reads its layers from the model.
	freeDisk := c.FreeDisk
	c.FreeDisk = func(dir string) (int64, error) {
		if filepath.Base(dir) == "models" {
			return 0, nil
		}
		return freeDisk(dir)
	}
	load := c.LoadBackend
	c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
		p := m.place(engine.LoadOptions(o))
		if p.layers == modelLayers { // as on the stock engine, the slots share a pool
			contexts := int((m.device.memory - p.model.bytes) / int64(m.home.context*modelKVBytes))
			// The node has planned memory for one context in each slot, and no more.
			o.KVPool = max(1, min(contexts, o.Sequences)) * m.home.context
			o.Unified = true
		}
		b, err := load(ctx, o)
		if err != nil {
			return nil, err
		}
		bytes := float64(p.model.bytes) * float64(p.layers) / modelLayers
		select {
		case <-time.After(time.Duration(bytes / (loadShare * m.disk) * float64(time.Second))):
			return slowImports{b.(*enginetest.Backend)}, nil
		case <-ctx.Done():
			b.Close()
			return nil, context.Cause(ctx)
		}
	}
}

// startMeasured starts the node, and waits for the self-benchmark of its default model.
func (m *machine) startMeasured() {
	m.Start()
	measured := func(s node.Status) bool { return len(s.Models) > 0 && s.Models[0].Rates.Measured != nil }
	// A slow machine takes longer than Until waits.
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end) && !measured(m.Status(context.Background()).(node.Status)); {
		time.Sleep(5 * time.Second)
	}
	if m.device.holds(m.home.models[0]) { // otherwise the cluster may have split the model
		m.Until("it has measured itself", measured)
	}
}

func (m *machine) setSpeed(speed float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.speed = speed
}

// startGame takes three quarters of the GPU's memory, and a part of its time.
func (m *machine) startGame() {
	m.SetGPUTaken(m.device.memory / 4 * 3)
	m.setSpeed(gameSpeed)
}

func (m *machine) endGame() {
	m.SetGPUTaken(0)
	m.setSpeed(1)
}

// placedModel is a model or a stage in an engine.
type placedModel struct {
	model         *model
	layers, onGPU int
}

func (m *machine) place(o engine.LoadOptions) *placedModel {
	p := &placedModel{model: m.home.models[0], layers: modelLayers} // which the model "other" resembles
	for _, model := range m.home.models {
		if strings.Contains(o.Path, model.digest) {
			p.model = model
		}
	}
	if o.Stage.CutsGraph() {
		p.layers = o.Stage.To - o.Stage.From
	}
	switch {
	case len(o.GPUs) == 0:
	case o.GPULayers < 0:
		p.onGPU = p.layers
	default:
		p.onGPU = min(o.GPULayers, p.layers)
	}
	return p
}

func (m *machine) tuneEngine(o engine.LoadOptions, fake *enginetest.Options) {
	p := m.place(o)
	if o.Stage.CutsGraph() { // the fake's stages exchange vectors of a fixed width
		fake.CutWidth = 0
	}
	if o.KVType == "q8_0" {
		fake.KVLayers /= 2
	}
	fake.BatchTime = func(b *engine.Batch) time.Duration { return m.batchTime(p, b) }
}

// batchTime divides the machine equally among the engines that are computing.
func (m *machine) batchTime(p *placedModel, b *engine.Batch) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	host := hostCPU
	if m.device.memory == 0 {
		host = m.device
	}
	gpu, cpu := m.device.worker(p.model).batchTime(b), host.worker(p.model).batchTime(b)
	alone := (float64(p.onGPU)*float64(gpu)/m.speed + float64(p.layers-p.onGPU)*float64(cpu)) / modelLayers
	now, engines := time.Now(), 1.0
	for other, end := range m.computing {
		if other != p && !end.Before(now) {
			engines++
		}
	}
	took := time.Duration(engines * alone)
	m.computing[p] = now.Add(took)
	return took
}

// queueOnDisk puts a read or write behind the earlier ones, and returns the time until it ends.
func (m *machine) queueOnDisk(takes time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	begin := slices.MaxFunc([]time.Time{m.diskIdle, time.Now()}, time.Time.Compare)
	m.diskIdle = begin.Add(takes)
	return time.Until(m.diskIdle)
}

// transferTime is that of the model's KV for which so many bytes of the fake's stand.
func transferTime(bytes int, rate float64) time.Duration {
	return time.Duration(float64(bytes) / kvScale / rate * float64(time.Second))
}

type slowImports struct{ *enginetest.Backend }

func (b slowImports) Import(seq engine.SeqID, from int, blocks []engine.Rows) error {
	for _, rows := range blocks {
		time.Sleep(transferTime(len(rows.Data), importRate))
	}
	return b.Backend.Import(seq, from, blocks)
}
