package pipeline_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"image"
	"image/png"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// seeing configures nodes for a model with a projector, which only the first one has.
func seeing(t *testing.T, arch string, model []byte, change func(*node.Config)) func(*node.Config) {
	stock, path := stockEngine(t), filepath.Join(t.TempDir(), "model.gguf")
	if err := os.WriteFile(path, model, 0o600); err != nil {
		t.Fatal(err)
	}
	header, err := gguf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	return func(c *node.Config) {
		stock(c)
		c.Context = 1024
		if change(c); len(c.Models) > 1 {
			projector := gguftest.Files(gguftest.Projector(arch, uint64(header.Embedding)))[0]
			if err := os.WriteFile(filepath.Join(filepath.Dir(c.Models[1]), "mmproj-big.gguf"), projector, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func imageRequest(seed byte) string {
	noise, file := image.NewNRGBA(image.Rect(0, 0, 96, 64)), &bytes.Buffer{}
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(noise.Pix)
	_ = png.Encode(file, noise)
	return fmt.Sprintf(`{"model":"big","max_tokens":6,"temperature":0,"grammar":"root ::= [a-z]{99}","logprobs":true,"messages":[{"role":"user","content":[
		{"type":"text","text":"look"},{"type":"image_url","image_url":{"url":"data:image/png;base64,%s"}},{"type":"text","text":%q}]}]}`,
		base64.StdEncoding.EncodeToString(file.Bytes()), strings.Repeat("what is it? ", 6))
}

type imageAnswer struct {
	Choices []struct {
		Logprobs struct{ Content []struct{ Logprob float64 } }
	}
	Usage struct {
		Details struct {
			Cached int `json:"cached_tokens"`
		} `json:"prompt_tokens_details"`
	}
	stages string
}

func askAboutImage(t *testing.T, n *nodetest.Node, seed byte) (a imageAnswer) {
	t.Helper()
	status, header, data := n.Post("/v1/chat/completions", imageRequest(seed))
	if err := json.Unmarshal([]byte(data), &a); err != nil || status != http.StatusOK || len(a.Choices[0].Logprobs.Content) != 6 {
		t.Fatalf("%d %s", status, data)
	}
	a.stages = header.Get("X-Tandem-Stages")
	return a
}

// distance is the largest difference in the log-probabilities of the first tokens.
func (a imageAnswer) distance(b imageAnswer, tokens int) (worst float64) {
	for i, token := range a.Choices[0].Logprobs.Content[:tokens] {
		worst = max(worst, math.Abs(token.Logprob-b.Choices[0].Logprobs.Content[i].Logprob))
	}
	return worst
}

func TestSplitModelSeesImages(t *testing.T) {
	need.Long(t)
	for _, c := range []struct {
		arch, mode string // of the projector, and --stage-mode
		sparse     bool
		model      []byte
		tokens     int     // that are compared
		tolerance  float64 // of a log-probability
	}{
		{"qwen35", "pipeline", false, gguftest.Files(gguftest.Predicting("qwen35", 8, 1))[0], 6, 0.005}, // M-RoPE, recurrent state, MTP
		{"gemma3", "pipeline", false, gguftest.Files(gguftest.Deep("gemma3", 12))[0], 6, 0.005},         // non-causal images, scaled embeddings
		{"qwen35", "pipeline", true, gguftest.Files(gguftest.Predicting("qwen35", 8, 1))[0], 6, 0.005},
		{"gemma3", "pipeline", true, gguftest.Files(gguftest.Deep("gemma3", 12))[0], 6, 0.005},
		{"gemma4", "tensor", false, divisible("gemma4"), 1, 0.005},
		{"qwen35", "experts", false, divisible("qwen35moe"), 1, 0.005},
	} {
		t.Run(c.arch+" "+c.mode, func(t *testing.T) {
			config := seeing(t, c.arch, c.model, func(config *node.Config) { config.StageMode = c.mode })
			whole, nodes := cluster(t, c.model, 1, 1, config)[0], cluster(t, c.model, 2, 2, inForm(t, c.sparse, c.model, config))
			want := []imageAnswer{askAboutImage(t, whole, 0), askAboutImage(t, whole, 1)}
			if d := want[0].distance(want[1], c.tokens); d < 2*c.tolerance {
				t.Fatalf("two images change the answer by only %v", d)
			}
			for i, seed := range []byte{0, 1, 0} {
				restored := i == 2
				if restored {
					unload(nodes[0])
				}
				got := askAboutImage(t, nodes[0], seed)
				d := got.distance(want[seed], c.tokens)
				t.Logf("request %d differs by %v", i, d)
				if d > c.tolerance || strings.Count(got.stages, ",") != 1 || c.mode != "pipeline" && !strings.Contains(got.stages, c.mode) || restored && got.Usage.Details.Cached == 0 {
					t.Errorf("request %d differs by %v on stages %q, usage %+v", i, d, got.stages, got.Usage)
				}
			}
		})
	}
}

func TestStageOnTheEmbeddedEngineRefusesImages(t *testing.T) {
	model := llama()
	nodes := cluster(t, model, 2, 2, seeing(t, "gemma3", model, func(c *node.Config) {
		if c.Name == "n1" {
			c.Engine = "embedded"
		}
	}))
	if status, _, body := nodes[0].Post("/v1/chat/completions", imageRequest(0)); status != http.StatusBadRequest || !strings.Contains(body, "stage on n1 runs the embedded engine") {
		t.Errorf("%d %s", status, body)
	}
	if c := complete(t, nodes[0], request("text", 2, "")); c.stages == "" {
		t.Error("the model is not split")
	}
}
