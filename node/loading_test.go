package node

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// TestModelThatComes: who asks for the model that the start is getting is told so, by
// whatever name that finds it later.
func TestModelThatComes(t *testing.T) {
	coming := &pullingError{defaultRef}
	for name, want := range map[string]bool{defaultRef: true, "SmolLM2-135M-Instruct": true, "smollm2-135m-instruct": true, "SmolLM2-360M-Instruct": false, "": false} {
		if coming.means(name) != want {
			t.Errorf("%q means it: %v", name, !want)
		}
	}
	var said *api.Error
	if !errors.As(refusal("x", coming), &said) || said.Status != http.StatusServiceUnavailable || said.RetryAfter == 0 || !strings.Contains(said.Message, "is being pulled") {
		t.Errorf("answered with %+v", said)
	}
}

// TestServedThatFits: a small machine that joins copies the small model of one node, not
// nothing because another node serves a large one.
func TestServedThatFits(t *testing.T) {
	p := &peers{node: &Node{}}
	if _, heard := p.served(1); heard {
		t.Error("heard of models without other nodes")
	}
	p.mu.views = map[member.ID]*view{
		"a": {cards: []api.Model{{Name: "large", Default: true, Size: 30, Memory: 40}, {Name: "other", Size: 20, Memory: 20}}},
		"b": {cards: []api.Model{{Name: "small", Default: true, Size: 5, Memory: 6}}},
	}
	for room, want := range map[int64]string{50: "large", 39: "small", 5: ""} {
		if m, heard := p.served(room); m.Name != want || !heard {
			t.Errorf("with room for %d: %q, want %q", room, m.Name, want)
		}
	}
}

// TestMemoryForEmbeddings: a long --ctx is for chats; an embedding model that was trained on
// 512 tokens needs no memory for texts of 32,768.
func TestMemoryForEmbeddings(t *testing.T) {
	n := &Node{cfg: Config{Context: 1 << 17, Parallel: 4, Batch: 2048, KVType: "f16"}}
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
		"trained on more than it": {false, "last", 1 << 18, llama.BatchMax, 4 << 30},
	} {
		m := models.Model{Info: geometry}
		m.Info.IsEncoder, m.Info.Pooling, m.Info.ContextLength = test.encoder, test.pooling, test.trained
		o := n.engineOptions(m, engine.Spec{Path: "x.gguf", Embeddings: true})
		if err := o.Validate(); err != nil || o.Context != test.context {
			t.Errorf("%s: %d tokens, %v", name, o.Context, err)
		}
		r := n.layoutRequest(m, engine.Spec{Path: "x.gguf", Embeddings: true})
		r.Host = test.most
		if _, err := engine.PlanLayout(r); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
