package node_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// rawEmbedder writes the model "notes", whose vectors Ollama does not normalize.
func rawEmbedder(h *household.House) string {
	w := gguftest.Bert(gguftest.PoolFirst)
	w.Set("bert.normalize_embeddings", false)
	return h.WriteModel("notes", gguftest.Files(w)[0])
}

func isUnit(v []float64) bool {
	length := 0.0
	for _, x := range v {
		length = math.Hypot(length, x)
	}
	return math.Abs(length-1) < 1e-4
}

func legacyVectorIsUnit(t *testing.T, m *household.Machine, model string) bool {
	t.Helper()
	return isUnit(postTo[struct{ Embedding []float64 }](t, m.Node, "/api/embeddings", fmt.Sprintf(`{"model":%q,"prompt":"a"}`, model)).Embedding)
}

func embeddingScaleScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Start(household.Spec{Flags: c.flags("--model " + rawEmbedder(h) + frugal)})
		return facts{"normalized": legacyVectorIsUnit(t, m, "notes")}
	})
}

func TestAnUpgradedNodeKeepsTheScaleOfItsVectors(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		m := h.Start(household.Spec{Flags: "--model " + h.Tiny + " --model " + rawEmbedder(h) + frugal})
		afterRestart := func(when string, unit bool) {
			t.Helper()
			m.Restart()
			m.AwaitReady()
			if got := legacyVectorIsUnit(t, m, "notes"); got != unit {
				t.Errorf("%s: normalized is %v", when, got)
			}
		}
		afterRestart("a new node", false)
		current := postTo[struct{ Embeddings [][]float64 }](t, m.Node, "/api/embed", `{"model":"notes","input":"a"}`)
		if !isUnit(current.Embeddings[0]) || !legacyVectorIsUnit(t, m, nodetest.Model) {
			t.Error("the vectors of another route or model are not normalized")
		}
		if err := os.WriteFile(filepath.Join(m.DataDir(), ".tandem"), []byte(`{"version":1,"store":"models"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		afterRestart("with the mark of 0.5.0", true)
		m.Shutdown()
		m.Spec.Flags += " --embedding-scale ollama"
		m.Start()
		m.AwaitReady()
		if legacyVectorIsUnit(t, m, "notes") {
			t.Error("the owner's setting has no effect")
		}
	})
}

// overflowing writes a model in which the embedding of one token is NaN.
func overflowing(t *testing.T, name string, w *gguf.Writer, token int) string {
	t.Helper()
	data := gguftest.Files(w)[0]
	f, err := gguf.Read(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	table := f.Tensors[0]
	if table.Name != "token_embd.weight" {
		t.Fatalf("the first tensor is %s", table.Name)
	}
	const nanInF32AndF16 = 0x7fff7fff
	binary.LittleEndian.PutUint32(data[f.DataOffset+int64(token)*table.Bytes/int64(f.VocabSize):], nanInF32AndF16)
	path := filepath.Join(t.TempDir(), name+".gguf")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestAnInputThatOverflowsIsNamedAndHarmsNoOther(t *testing.T) {
	t.Parallel()
	const end = 6 // the word "end" in gguftest.Bert
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		withoutSelfBench(c)
		c.LoadBackend, c.OpenReader = nil, nil
		c.Models = []string{overflowing(t, "encoder", gguftest.Bert(gguftest.PoolFirst), end),
			overflowing(t, "reranker", gguftest.Bert(gguftest.PoolRank), end), overflowing(t, "decoder", gguftest.Qwen3().Embedder(), 70)}
	})
	for _, tc := range []struct{ path, body, bad string }{
		{"/v1/embeddings", `{"model":"encoder","encoding_format":"base64","input":["a",%s"b"]}`, `"the end",`},
		{"/v1/rerank", `{"model":"reranker","query":"a","documents":["a",%s"b"]}`, `"the end",`},
		{"/v1/embeddings", `{"model":"decoder","input":[[71],%s[72]]}`, `[71,72,73,70,74,75],`},
	} {
		_, _, before := n.Post(tc.path, fmt.Sprintf(tc.body, ""))
		for range 5 {
			status, _, got := n.Post(tc.path, fmt.Sprintf(tc.body, tc.bad))
			if status != http.StatusInternalServerError || !strings.Contains(got, `"input 1: `) || !strings.Contains(got, `"not_finite"`) {
				t.Errorf("%s: %d %.300s", tc.body, status, got)
			}
		}
		if status, _, got := n.Post(tc.path, fmt.Sprintf(tc.body, "")); status != http.StatusOK || got != before {
			t.Errorf("%s without that input: %d %.300s, before %.300s", tc.body, status, got, before)
		}
	}
	for path, field := range map[string]string{"/api/embed": `"truncate":false,"input"`, "/api/embeddings": `"prompt"`, "/v1/embeddings": `"input"`} {
		status, _, got := n.Post(path, fmt.Sprintf(`{"model":"encoder",%s:%q}`, field, strings.Repeat("a ", 100)))
		if status != http.StatusBadRequest || !strings.Contains(got, "the input length exceeds the context length") {
			t.Errorf("%s: indexers do not recognize %d %s", path, status, got)
		}
	}
}
