package node_test

import (
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/builtin"
	"tandem/node/nodetest"
)

// A grammar follows the built-in model's own response up to a token that the model is sure of,
// and demands another one there.
func TestOverruledTokenIsReportedAcrossNodes(t *testing.T) {
	skipShort(t, "starts and stops a cluster")
	t.Parallel()
	nodes := nodetest.StartCluster(t, 2, enginetest.Options{}, func(_ int, c *node.Config) {
		withoutSelfBench(c)
		c.LoadBackend = nil
		c.OpenReader = nil
		if err := os.WriteFile(c.Models[0], builtin.GGUF, 0o600); err != nil {
			t.Fatal(err)
		}
	})
	drain(t, nodes[0], nodes[1])
	_, _, body := nodes[0].Post("/v1/chat/completions", chat("Hello", `,"max_tokens":30,"logprobs":true`))
	var free struct {
		Choices []struct {
			Logprobs struct {
				Content []struct {
					Token   string
					Logprob float64
				}
			}
		}
	}
	if err := json.Unmarshal([]byte(body), &free); err != nil || len(free.Choices) != 1 {
		t.Fatalf("%v: %s", err, body)
	}
	prefix := ""
	for _, token := range free.Choices[0].Logprobs.Content {
		if token.Logprob > -0.05 {
			break
		}
		prefix += token.Token
	}
	grammar, _ := json.Marshal("root ::= " + strconv.Quote(prefix+"~"))
	status, header, body := nodes[0].Post("/v1/chat/completions", chat("Hello", `,"max_tokens":40,"grammar":`+string(grammar)))
	if status != 200 || header.Get("X-Tandem-Node") != "n2" || !strings.Contains(header.Get("X-Tandem-Warning"), "overruled the model at 1 ") {
		t.Fatalf("%d %v: %s", status, header, body)
	}
	nodes[0].Until("the trace has the count", func(node.Status) bool {
		_, trace := nodes[0].Get("/admin/requests")
		return strings.Contains(trace, `"overruled_tokens":1`)
	})
}
