package household

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"sync"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
)

// gpuBufferBytes is an engine's compute buffer. As on a real GPU, it is less than the node's estimate.
const gpuBufferBytes = 32 << 20

// gpuMemory is what the engines of a process hold on its GPU.
type gpuMemory struct {
	mu    sync.Mutex
	taken map[*enginetest.Backend]int64
}

func (g *gpuMemory) free(total int64) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.freeLocked(total)
}

func (g *gpuMemory) freeLocked(total int64) int64 {
	maps.DeleteFunc(g.taken, func(b *enginetest.Backend, _ int64) bool { return b.Closed() })
	for _, bytes := range g.taken {
		total -= bytes
	}
	return total
}

// allocate takes the memory of an engine until it is closed, or fails as a driver does.
func (g *gpuMemory) allocate(total int64, b *enginetest.Backend, o engine.LoadOptions) error {
	need, err := gpuBytes(o, b.Info())
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if free := g.freeLocked(total); need > free {
		return fmt.Errorf("allocating %d bytes on GPU0, which has %d free: out of memory", need, free)
	}
	if g.taken == nil {
		g.taken = map[*enginetest.Backend]int64{}
	}
	g.taken[b] = need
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
	layer := file.Size()/int64(max(info.Layers, 1)) + row*int64(tokens)
	return gpuBufferBytes + int64(layers)*layer, nil
}
