package enginepath

import (
	"context"
	"fmt"
	"os"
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
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// The model has the sizes of Qwen3.5-27B in Q4_K_M, without its recurrent state.
const (
	modelLayers  = 64
	modelWidth   = 5120
	layerBytes   = 240 << 20
	modelKVBytes = 64 << 10 // per token
	modelContext = 81920    // that the stock engine chooses on 24 GiB
	kvScale      = float64(kvBytes) / modelKVBytes
)

var modelDigest = strings.Repeat("27", 32)

// These are assumed, as are the speeds of the devices.
const (
	prefillDoubles = 90_000 // the position at which a prompt token takes twice as long
	importRate     = 2e9    // bytes/s from RAM into an engine
	diskRate       = 1e9    // bytes/s
	loadTime       = 20 * time.Second
)

type device struct {
	prefill, decode float64 // tokens/s, in an empty context
	bandwidth       float64 // of its memory, in bytes/s
	memory          int64
	contexts        int // that its KV pool holds
}

var (
	rtx4090    = device{2400, 44, 1008e9, 24 << 30, 1}
	rtx3090    = device{1200, 38, 936e9, 24 << 30, 1}
	twoRTX3060 = device{600, 17, 360e9, 24 << 30, 1}
	strixHalo  = device{330, 12, 256e9, 96 << 30, 4}
	// hostCPU computes the layers that are not on the GPU, which still helps with their prefill.
	hostCPU = device{prefill: 250, decode: 3, bandwidth: 60e9}
)

func (d device) worker() worker {
	const usable = 0.8 // of the bandwidth
	return worker{PrefillRate: d.prefill, slope: 1.0 / prefillDoubles, StepMs: 1000 / d.decode, ContextMs: 1000 * modelKVBytes / (usable * d.bandwidth)}
}

type machineSpec struct {
	device device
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
	m.Spec.Flags = machineFlags(m.house.WriteModel("other", modelHeader(1).Bytes()))
	m.startMeasured()
}

// machine adds the times of a device and of a disk to a machine of the household.
type machine struct {
	*household.Machine
	house  *household.House
	device device

	mu       sync.Mutex
	speed    float64 // the share of the device that other programs leave
	onGPU    float64 // the share of the model's layers
	diskIdle time.Time
}

// machineFlags depart from the defaults where the node would misjudge the fake, whose KV is smaller
// than the model's and whose text no draft can guess. On a saturated TCP link, 0.6.0 would stop virtual time.
func machineFlags(model string) string {
	return fmt.Sprintf("--model %s --ctx %d --kv-ram %dKiB --kv-transport quic --speculate off", model, modelContext, modelContext*kvBytes>>10)
}

func startMachine(t *testing.T, h *household.House, spec machineSpec, alone bool) *machine {
	m := &machine{house: h, device: spec.device, speed: 1}
	link := household.Gigabit
	link.SidePort = peerPort // KV has connections of its own
	link.SideBitsPerSecond = link.BitsPerSecond * kvScale
	// Without a StepTime, the household would choose one.
	fake := enginetest.Options{StepTime: 1, BatchTime: m.batchTime, KVLayers: kvBytes / 32, Layers: modelLayers, CutWidth: int(modelWidth * kvScale)}
	m.Machine = h.Add(household.Spec{Alone: alone, Flags: machineFlags("m"), Memory: 64 << 30, GPU: spec.device.memory, Link: link,
		Engine: fake, LoadTime: loadTime, Configure: m.configure})
	// Without a chunk list, the node would read the whole model to make one. No peer asks for it.
	writeFile(t, filepath.Join(m.DataDir(), "models", storedir.Mark), nil)
	writeFile(t, filepath.Join(m.DataDir(), "models", "chunks", modelDigest), nil)
	if spec.history == nil {
		m.startMeasured()
	} else {
		spec.history(m)
	}
	return m
}

func (m *machine) configure(c *node.Config) {
	c.ProbeSize = int64(probeBytes * kvScale)
	c.KVDiskDelay = m.awaitDisk
	load := c.LoadBackend
	c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
		m.setLayers(o)
		// As on the stock engine, the slots share a pool.
		o.KVPool = m.device.contexts * modelContext
		o.Unified = true
		b, err := load(ctx, o)
		if err != nil {
			return nil, err
		}
		return slowImports{b.(*enginetest.Backend)}, nil
	}
}

// startMeasured starts the node, and waits for the self-benchmark of its default model.
func (m *machine) startMeasured() {
	m.Start()
	m.AwaitReady()
	measured := func(s node.Status) bool { return len(s.Models) > 0 && s.Models[0].Rates.Measured != nil }
	// A slow machine takes longer than Until waits.
	for end := time.Now().Add(10 * time.Minute); time.Now().Before(end) && !measured(m.Status(context.Background()).(node.Status)); {
		time.Sleep(time.Second)
	}
	m.Until("it has measured itself", measured)
}

func (m *machine) setSpeed(speed float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.speed = speed
}

func (m *machine) setLayers(o llama.Options) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case len(o.GPUs) == 0:
		m.onGPU = 0
	case o.GPULayers < 0:
		m.onGPU = 1
	default:
		m.onGPU = min(1, float64(o.GPULayers)/modelLayers)
	}
}

func (m *machine) batchTime(b *engine.Batch) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	gpu, cpu := m.device.worker().batchTime(b), hostCPU.worker().batchTime(b)
	return time.Duration(m.onGPU*float64(gpu)/m.speed + (1-m.onGPU)*float64(cpu))
}

// awaitDisk queues a read or write behind the earlier ones.
func (m *machine) awaitDisk(bytes int) {
	m.mu.Lock()
	begin := slices.MaxFunc([]time.Time{m.diskIdle, time.Now()}, time.Time.Compare)
	end := begin.Add(transferTime(bytes, diskRate))
	m.diskIdle = end
	m.mu.Unlock()
	time.Sleep(time.Until(end))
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

func modelHeader(layers int) gguftest.Model {
	return gguftest.Model{Arch: "llama", Layers: layers, Embedding: 32, Heads: 4, KVHeads: 4, HeadDim: 8, FF: 32, Context: modelContext,
		Template: gguftest.ChatML, Type: gguf.Q8_0}
}

// storeModel gives all nodes the model "m", as a sparse file of the real size, from which they estimate
// memory and load times. It lies in a store of Ollama, whose digests a node takes without reading the file.
func storeModel(t *testing.T) {
	w := modelHeader(modelLayers).Writer()
	for i := range modelLayers {
		w.Declare(gguf.Tensor{Name: fmt.Sprintf("blk.%d.padding.weight", i), Type: gguf.F32, Shape: []uint64{1024, layerBytes / 4096}, Bytes: layerBytes})
	}
	head, _, size, err := w.Layout()
	if err != nil {
		t.Fatal(err)
	}
	store := t.TempDir()
	blob := filepath.Join(store, "blobs", "sha256-"+modelDigest)
	writeFile(t, blob, head)
	if err := os.Truncate(blob, size); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(store, "manifests", "registry.ollama.ai", "library", "m", "latest"),
		fmt.Appendf(nil, `{"schemaVersion":2,"layers":[{"mediaType":"application/vnd.ollama.image.model","digest":"sha256:%s","size":%d}]}`, modelDigest, size))
	t.Setenv("OLLAMA_MODELS", store)
}

func writeFile(t *testing.T, path string, data []byte) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
