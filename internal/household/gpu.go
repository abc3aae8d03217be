package household

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
)

// gpuBufferBytes is an engine's compute buffer. As on a real GPU, it is less than the node's estimate.
const gpuBufferBytes = 32 << 20

// gpuMemory is what the engines of a process hold on its GPUs.
type gpuMemory struct {
	mu    sync.Mutex
	taken map[*enginetest.Backend]map[string]int64 // by the name of the GPU
}

func (g *gpuMemory) free(card engine.Device) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.freeLocked(card)
}

func (g *gpuMemory) freeLocked(card engine.Device) int64 {
	maps.DeleteFunc(g.taken, func(b *enginetest.Backend, _ map[string]int64) bool { return b.Closed() })
	for _, bytes := range g.taken {
		card.FreeBytes -= bytes[card.Name]
	}
	return card.FreeBytes
}

// allocate takes the memory of an engine until it is closed, or fails as a driver does.
func (g *gpuMemory) allocate(cards []engine.Device, b *enginetest.Backend, o engine.LoadOptions) error {
	all, err := gpuBytes(o, b.Info())
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	shares := map[string]int64{}
	for _, card := range cards {
		i := slices.Index(o.GPUs, card.Name)
		if i < 0 {
			continue
		}
		need := all / int64(len(o.GPUs))
		if o.GPUSplit != nil {
			need = all * int64(o.GPUSplit[i]) / int64(o.GPULayers)
		}
		if free := g.freeLocked(card); need > free {
			return fmt.Errorf("allocating %d bytes on %s, which has %d free: out of memory", need, card.Name, free)
		}
		shares[card.Name] = need
	}
	if g.taken == nil {
		g.taken = map[*enginetest.Backend]map[string]int64{}
	}
	g.taken[b] = shares
	return nil
}

// gpuBytes is the weights and f16 KV of the layers on the GPU, and the compute buffer.
func gpuBytes(o engine.LoadOptions, info engine.Info) (int64, error) {
	file, err := os.Stat(o.Path)
	if err != nil {
		return 0, err
	}
	metadata, err := gguf.FullMetadata(o.Path)
	if err != nil {
		return 0, err
	}
	header := &gguf.File{Metadata: metadata}
	value := func(key string, fallback int64) int64 {
		if n, ok := header.Uint(header.Text("general.architecture") + "." + key); ok {
			return int64(n)
		}
		return fallback
	}
	heads := value("attention.head_count", 1)
	width := value("embedding_length", 0) / heads
	row := 2 * value("attention.head_count_kv", heads) * (value("attention.key_length", width) + value("attention.value_length", width))
	layers := info.Layers
	if o.GPULayers > 0 {
		layers = min(layers, o.GPULayers)
	}
	tokens := cmp.Or(info.KVPool, info.Context*info.Sequences)
	if o.Embeddings { // the texts of a batch share one context
		tokens = info.Context
	}
	fileLayers := int64(max(info.Layers, 1))
	if o.Stage.CutsGraph() { // its file has the size of the whole model
		fileLayers = value("block_count", fileLayers)
	}
	layer := file.Size()/fileLayers + row*int64(tokens)
	return gpuBufferBytes + int64(layers)*layer, nil
}
