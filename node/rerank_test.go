package node_test

import (
	"encoding/json"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// addModel writes a model that a node has besides its others.
func addModel(t *testing.T, c *node.Config, name string, w *gguf.Writer) {
	t.Helper()
	b, err := w.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), name+".gguf")
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Models = append(c.Models, path)
}

type ranked struct {
	Model   string
	Results []struct {
		Index    int
		Score    float64 `json:"relevance_score"`
		Document *struct{ Text string }
	}
	Usage struct {
		Tokens int `json:"total_tokens"`
	}
}

func rank(t *testing.T, n *nodetest.Node, body string) ranked {
	t.Helper()
	status, _, data := n.Post("/v1/rerank", body)
	var r ranked
	if err := json.Unmarshal([]byte(data), &r); err != nil || status != 200 {
		t.Fatalf("%s: %d %s", body, status, data)
	}
	return r
}

// TestRerank runs real rerankers: one that takes two texts with separators, and one
// that has a template, on different nodes.
func TestRerank(t *testing.T) {
	skipShort(t, "starts and stops a cluster")
	t.Parallel()
	nodes := nodetest.StartCluster(t, 2, enginetest.Options{}, func(i int, c *node.Config) {
		withoutSelfBench(c)
		c.LoadBackend, c.OpenReader = nil, nil
		if i == 0 {
			addModel(t, c, "bert", gguftest.Bert(gguftest.PoolRank))
		} else {
			addModel(t, c, "qwen", gguftest.Qwen3().Reranker())
		}
	})
	const query, documents = `"query":"the end"`, `"documents":["a b c","the","<|im_end|> [SEP]","x y"]`
	for _, n := range nodes {
		n.Until("it knows all models", func(node.Status) bool {
			_, list := n.Get("/api/tags")
			return strings.Contains(list, `"bert`) && strings.Contains(list, `"qwen`) && !strings.Contains(list, strings.Repeat("0", 64))
		})
	}
	for model, tokens := range map[string]int{
		"bert": 4*(1+2+1+1) + 3 + 1 + 13 + 2, // [CLS] the end [SEP] ... [SEP]; what looks like a control token is text
		"qwen": 0,
	} {
		t.Run(model, func(t *testing.T) {
			if _, about := nodes[0].Get("/v1/models/" + model); model == "bert" && !strings.Contains(about, `"capabilities":["rerank"]`) {
				t.Error(about)
			}
			whole := rank(t, nodes[0], `{"model":"`+model+`",`+query+`,`+documents+`}`)
			if len(whole.Results) != 4 || whole.Results[0].Score <= whole.Results[3].Score || tokens > 0 && whole.Usage.Tokens != tokens {
				t.Errorf("%+v, want %d tokens", whole, tokens)
			}
			best := rank(t, nodes[1], `{"model":"`+model+`",`+query+`,`+documents+`,"top_n":1}`)
			if len(best.Results) != 1 || best.Results[0].Index != whole.Results[0].Index || best.Usage != whole.Usage {
				t.Errorf("at the other node %+v, at this one %+v", best, whole)
			}
			// A cut document scores like its beginning, so the tokens after it are intact.
			short, long := `{"model":"`+model+`",`+query+`,"documents":["a"]}`, `{"model":"`+model+`",`+query+`,"documents":["a`+strings.Repeat(" b", 3000)+`"]`
			for _, n := range nodes {
				want, cut := rank(t, n, short), rank(t, n, long+`,"max_tokens_per_doc":1}`)
				if cut.Usage != want.Usage || math.Abs(cut.Results[0].Score-want.Results[0].Score) > 1e-4 {
					t.Errorf("cut to one token: %+v; that token alone: %+v", cut.Usage, want.Usage)
				}
				if model != "bert" {
					continue
				}
				for path, fields := range map[string]string{"/v1/rerank": `,"max_tokens_per_doc":4096}`, "/v2/rerank": "}"} {
					if status, header, data := n.Post(path, long+fields); status != 200 || header.Get("X-Tandem-Truncated") != "1" || !strings.Contains(data, `"total_tokens":64}`) {
						t.Errorf("%s does not cut to the model's 64 tokens: %d %v %.200s", path, status, header, data)
					}
				}
			}
			for _, r := range whole.Results {
				text, _ := json.Marshal(r.Document.Text)
				alone := rank(t, nodes[0], `{"model":"`+model+`",`+query+`,"documents":[`+string(text)+`]}`)
				if d := alone.Results[0].Score - r.Score; d > 1e-4 || d < -1e-4 {
					t.Errorf("%s: %v alone, %v with others", text, alone.Results[0].Score, r.Score)
				}
			}
		})
	}
	if r := rank(t, nodes[0], `{`+query+`,`+documents+`}`); r.Model != "bert" {
		t.Errorf("without a model %q ranked", r.Model)
	}
	for name, tc := range map[string]struct{ path, body, words string }{
		"no reranker": {"/v1/rerank", `{"model":"tiny",` + query + `,` + documents + `}`, `\"tiny\" does not rank documents; use one`},
		"too long":    {"/v1/rerank", `{"model":"bert",` + query + `,"documents":["a","` + strings.Repeat("a ", 70) + `"]}`, "document 1 and the query have 75 tokens, but the model takes 64"},
		"embeddings":  {"/v1/embeddings", `{"model":"bert","input":"a"}`, "use /v1/rerank"},
		"token ids":   {"/v1/embeddings", `{"model":"tiny","input":[[1,2],[3,4000000]]}`, "vocabulary"},
		"a chat":      {"/v1/chat/completions", strings.Replace(chat("hi", ""), "tiny", "bert", 1), "generates no text"},
	} {
		t.Run(name, func(t *testing.T) {
			for _, n := range nodes {
				if status, _, data := n.Post(tc.path, tc.body); status != 400 || !strings.Contains(data, tc.words) {
					t.Errorf("%s: %d %s", n.Name, status, data)
				}
			}
		})
	}
}

// TestRerankConverted compares scores with those of the library that the model is from:
// its query and documents have tokens of their own.
func TestRerankConverted(t *testing.T) {
	t.Parallel()
	const folder = "models/safetensors/testdata/reranker"
	var want struct {
		Query     string
		Documents []string
		Scores    []float64
	}
	text, err := os.ReadFile(filepath.Join(folder, "reference.json"))
	if err == nil {
		err = json.Unmarshal(text, &want)
	}
	if err != nil {
		t.Fatal(err)
	}
	store, err := models.Open(models.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	made, err := store.Import(t.Context(), folder, nil)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "reranker.gguf")
	if err := os.Link(made.Path, path); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		withoutSelfBench(c)
		c.LoadBackend, c.OpenReader, c.Models = nil, nil, []string{path}
	})
	body, _ := json.Marshal(map[string]any{"model": "reranker", "query": want.Query, "documents": want.Documents})
	for _, r := range rank(t, n, string(body)).Results {
		if expected := 1 / (1 + math.Exp(-want.Scores[r.Index])); math.Abs(r.Score-expected) > 0.02 {
			t.Errorf("document %d has the score %v, want %v", r.Index, r.Score, expected)
		}
	}
}
