package node_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// ollamaClient makes requests of Ollama's API that must succeed.
type ollamaClient struct {
	*household.Machine
	t *testing.T
}

func (c ollamaClient) post(path, format string, args ...any) string {
	c.t.Helper()
	status, _, data := c.Post(path, fmt.Sprintf(format, args...))
	if status >= 300 || strings.Contains(data, `"error"`) {
		c.t.Fatalf("%s %s: %d %s", c.Name, path, status, data)
	}
	return data
}

// upload returns the JSON for "files" or "adapters".
func (c ollamaClient) upload(files ...[]byte) []byte {
	digests := map[string]string{}
	for i, data := range files {
		c.post("/api/blobs/sha256:"+digestOf(data), "%s", data)
		digests[fmt.Sprint(i, ".gguf")] = "sha256:" + digestOf(data)
	}
	text, _ := json.Marshal(digests)
	return text
}

func (c ollamaClient) lists(path, name string) bool {
	_, list := c.Get(path)
	return strings.Contains(list, `"`+name+`:latest"`)
}

func (c ollamaClient) await(name string) {
	c.Until(name+" is listed", func(node.Status) bool { return c.lists("/api/tags", name) })
}

// renders checks the prompt that a model makes of "hi", and that its num_predict applies.
func (c ollamaClient) renders(model, want string) {
	c.t.Helper()
	const request = `{"model":%q,"stream":false,"messages":[{"role":"user","content":"hi"}]}`
	if got := c.post("/apply-template", request, model); !strings.Contains(got, want) {
		c.t.Errorf("%s on %s: %s, want %s", model, c.Name, got, want)
	}
	if got := c.post("/api/chat", request, model); !strings.Contains(got, `"eval_count":3`) {
		c.t.Errorf("%s on %s: %s", model, c.Name, got)
	}
}

func TestModelfileAcrossNodes(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, ""))
		front, back := ollamaClient{nodes[0], t}, ollamaClient{nodes[1], t}
		const settings = `"system":"bake","parameters":{"num_predict":3},"template":"{{range .Messages}}[{{.Content}}]{{end}}",
		"messages":[{"role":"user","content":"q"},{"role":"assistant","content":"a"}]`

		// The weights of "shared" are on both nodes, those of "baker" on one.
		back.post("/api/create", `{"model":"shared","from":"tiny",%s}`, settings)
		back.post("/api/create", `{"model":"baker","files":%s,%s}`, back.upload(gguftest.Files(gguftest.Qwen3().Writer().Shards(3)...)...), settings)
		front.await("baker")
		for _, name := range []string{"shared", "baker"} {
			back.renders(name, "[bake][q][a][hi]")
			front.renders(name, "[bake][q][a][hi]")
		}
		if !front.lists("/api/ps", "baker") || front.lists("/api/ps?local", "baker") {
			t.Error("ps does not show the model as loaded on the other node only")
		}
		shown := front.post("/api/show", `{"model":"baker","verbose":true}`)
		for _, want := range []string{`"system":"bake"`, `PARAMETER num_predict 3\nMESSAGE user q`, `"tokenizer.ggml.tokens":["`, `"name":"blk.1.ffn_up.weight"`} {
			if !strings.Contains(shown, want) {
				t.Errorf("show lacks %s", want)
			}
		}

		front.post("/api/copy", `{"source":"baker","destination":"cook"}`)
		front.renders("cook", "[bake][q]")
		front.post("/api/create", `{"model":"cook","from":"baker","system":"boil"}`)
		front.renders("cook", "[boil][q]")
		front.post("/api/create", `{"model":"cook","from":"baker","template":%q}`, "{% for m in messages %}({{ m.content }}){% endfor %}")
		front.renders("cook", "(bake)(q)(a)(hi)")
		back.renders("cook", "(bake)(q)(a)(hi)")
		if status, data := front.Delete("/api/delete", `{"model":"cook"}`); status != 200 || front.lists("/api/tags", "cook") {
			t.Errorf("deleting a derived name: %d %s", status, data)
		}

		front.post("/api/pull", `{"model":"baker"}`)
		back.renders("baker", "[bake]")
		front.post("/api/generate", `{"model":"baker","keep_alive":0}`)
		if front.lists("/api/ps", "baker") {
			t.Error("stop left a replica loaded")
		}
		back.post("/admin/cluster/spread", `{"model":"shared"}`)
		back.post("/api/create", `{"model":"shared","from":"shared","system":"roast"}`)
		back.post("/admin/cluster/spread", `{"model":"shared"}`)
		back.Shutdown()
		front.renders("baker", "[bake][q][a][hi]")
		front.renders("shared", "[roast][q][a][hi]")
	})
}

func TestAdapterIsAnotherModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, ""))
		front, back := ollamaClient{nodes[0], t}, ollamaClient{nodes[1], t}
		cached := func(c ollamaClient, model string) bool {
			return !strings.Contains(c.post("/v1/completions", `{"model":%q,"max_tokens":1,"prompt":%q}`, model, strings.Repeat("flour ", 40)), `"cached_tokens":0`)
		}
		cached(back, "tiny")
		for _, strength := range []float32{1, 2} {
			back.post("/api/create", `{"model":"tuned","from":"tiny","adapters":%s}`, back.upload(gguftest.Files(gguftest.Llama().OutputAdapter(strength))...))
			if first, second := cached(back, "tuned"), cached(back, "tuned"); first || !second {
				t.Errorf("adapter %v: prefix cache hit on the first request: %v, on the second: %v", strength, first, second)
			}
		}
		back.post("/api/copy", `{"source":"tuned","destination":"final"}`)
		front.await("final")
		if cached(front, "final"); !back.lists("/api/ps?local", "final") {
			t.Error("the node with only the base weights served the adapter's model")
		}
	})
}

// The request's values come first, then the Modelfile's, the GGUF's and the API's.
func TestSamplingDefaultsOfTheGGUF(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, ""))
		front, back := ollamaClient{nodes[0], t}, ollamaClient{nodes[1], t}
		w := gguftest.Qwen3().Writer()
		w.Set("general.sampling.temp", float32(0.6))
		w.Set("general.sampling.top_k", int32(20))
		w.Set("general.sampling.top_p", float32(0.7))
		back.post("/api/create", `{"model":"tuned","files":%s,"parameters":{"top_k":7}}`, back.upload(gguftest.Files(w)...))
		front.await("tuned")
		for _, c := range []ollamaClient{front, back} {
			got := c.post("/completion", `{"model":"tuned","prompt":"a","n_predict":1,"top_p":0.5}`)
			for _, want := range []string{`"top_p":0.5`, `"top_k":7`, `"temperature":0.6`, `"min_p":0.05`} {
				if !strings.Contains(got, want) {
					t.Errorf("%s: no %s in %s", c.Name, want, got)
				}
			}
			if _, props := c.Get("/props?model=tuned"); !strings.Contains(props, `"temperature":0.6`) {
				t.Errorf("%s: %s", c.Name, props)
			}
		}
	})
}
