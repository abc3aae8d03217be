package enginepath

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// All models have the layers and the KV of Qwen3.5-27B, without its recurrent state.
const (
	modelLayers  = 64
	modelWidth   = 5120
	modelKVBytes = 64 << 10 // per token
	modelContext = 81920    // that the stock engine chooses for the 27B on 24 GiB
	kvScale      = float64(kvBytes) / modelKVBytes
)

// A model's speeds and load time follow from its size.
type model struct {
	name   string
	bytes  int64
	digest string
}

// The sizes are those of Q4_K_M. Devices have the speeds of model27B.
var (
	model8B  = &model{name: "8b", bytes: 4608 << 20, digest: strings.Repeat("08", 32)}
	model14B = &model{name: "14b", bytes: 8704 << 20, digest: strings.Repeat("14", 32)}
	model27B = &model{name: "m", bytes: 15 << 30, digest: strings.Repeat("27", 32)}
)

// effort is how many times as long as model27B it takes for a token.
func (m *model) effort() float64 { return float64(m.bytes) / float64(model27B.bytes) }

func modelHeader(layers int) gguftest.Model {
	return gguftest.Model{Arch: "llama", Layers: layers, Embedding: 32, Heads: 4, KVHeads: 4, HeadDim: 8, FF: 32, Context: modelContext,
		Template: gguftest.ChatML, Type: gguf.Q8_0}
}

// storeModels gives the models to all nodes, as sparse files of the real size, from which they estimate
// memory and load times. They lie in a store of Ollama, whose digests a node takes without reading the file.
func storeModels(t *testing.T, models []*model) {
	store := t.TempDir()
	for _, m := range models {
		head, size := m.file(t)
		blob := filepath.Join(store, "blobs", "sha256-"+m.digest)
		writeFile(t, blob, head)
		if err := os.Truncate(blob, size); err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(store, "manifests", "registry.ollama.ai", "library", m.name, "latest"),
			fmt.Appendf(nil, `{"schemaVersion":2,"layers":[{"mediaType":"application/vnd.ollama.image.model","digest":"sha256:%s","size":%d}]}`, m.digest, size))
	}
	t.Setenv("OLLAMA_MODELS", store)
}

// file returns the part of the model's file before the hole.
func (m *model) file(t *testing.T) (head []byte, size int64) {
	w, layerBytes := modelHeader(modelLayers).Writer(), m.bytes/modelLayers
	for i := range modelLayers {
		w.Declare(gguf.Tensor{Name: fmt.Sprintf("blk.%d.padding.weight", i), Type: gguf.F32, Shape: []uint64{1024, uint64(layerBytes / 4096)}, Bytes: layerBytes})
	}
	head, _, size, err := w.Layout()
	if err != nil {
		t.Fatal(err)
	}
	return head, size
}

func writeFile(t *testing.T, path string, data []byte) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
