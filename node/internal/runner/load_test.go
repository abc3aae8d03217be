package runner

import (
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/loadopts"
	"tandem/node/internal/proc"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// TestMemoryForEmbeddings: a long --ctx is for chats; an embedding model that was trained on
// 512 tokens needs no memory for texts of 32,768.
func TestMemoryForEmbeddings(t *testing.T) {
	n := Idle(&proc.Env{Config: config.Config{Context: 1 << 17, Parallel: 4, Batch: 2048, KVType: "f16"}})
	geometry := gguf.Summary{Layers: 12, Embedding: 384, VocabSize: 150_000, WeightBytes: 40 << 20, KVHeads: slices.Repeat([]uint32{12}, 12), KeyLength: 32, ValueLength: 32}
	for name, test := range map[string]struct {
		encoder bool
		pooling string
		trained int
		context int
		most    int64
	}{
		"encoder":                 {true, "cls", 512, 4096, 4 << 30},
		"causal, the last token":  {false, "last", 32768, 32768, 2 << 30},
		"chat model":              {false, "", 8192, 8192, 2 << 30},
		"trained on more than it": {false, "last", 1 << 18, engine.BatchMax, 4 << 30},
	} {
		m := models.Model{Info: geometry}
		m.Info.IsEncoder, m.Info.Pooling, m.Info.ContextLength = test.encoder, test.pooling, test.trained
		o := n.Layouts.engineOptions(m, engine.Spec{Path: "x.gguf", Embeddings: true})
		if err := loadopts.Embedded(o).Validate(); err != nil || o.Context != test.context {
			t.Errorf("%s: %d tokens, %v", name, o.Context, err)
		}
		r := n.Layouts.layoutRequest(m, engine.Spec{Path: "x.gguf", Embeddings: true})
		r.Host = test.most
		if _, err := engine.PlanLayout(r); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
