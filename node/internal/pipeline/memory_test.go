package pipeline_test

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf/gguftest"
)

// deep has 2 KiB of KV per layer and token.
func deep(layers int) []byte {
	m := gguftest.Llama()
	m.Layers, m.KVHeads, m.HeadDim, m.Context = layers, 4, 128, 131072
	return m.Bytes()
}

func TestStageYieldsItsMemory(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2 --memory-limit 64MiB --max-models 1"+oneSlot)
		for _, n := range nodes {
			complete(t, nodes[0], request("a", 1, ""))
			n.Until("the stage has displaced its model", func(s node.Status) bool { return len(s.Models) == 0 || s.Models[0].Name == "big" })
			post(t, n, "/api/generate", fmt.Sprintf(`{"model":%q}`, builtin.Name))
			n.Until("the pipeline is unloaded", noPipeline)
		}
	})
}

func TestModelRunsOnALargerPeerWithoutTheFile(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, deep(16), 2, oneSlot, func(s *spec) {
			if s.Name == "n0" {
				s.Flags += " --memory-limit 64MiB"
			}
		})
		if got := complete(t, nodes[0], request("a", 4, "")); got.stages != "n1=0-15" {
			t.Errorf("stages %q", got.stages)
		}
	})
}

func TestRefusalsNameTheCause(t *testing.T) {
	expectRefusal := func(t *testing.T, status int, data, want string) {
		t.Helper()
		if status != http.StatusServiceUnavailable || !strings.Contains(data, want) {
			t.Errorf("got %d %s, want %q", status, data, want)
		}
	}
	t.Run("too few nodes", func(t *testing.T) {
		household.Run(t, func(t *testing.T, h house) {
			head := machines(h, llama(), 1, "--stages 2")[0]
			h.Start(spec{Flags: "--stages off"}) // it reports what a node without pipelines does
			h.Settle()
			status, _, data := head.Post("/v1/completions", request("a", 1, ""))
			expectRefusal(t, status, data, "only 1 node")
		})
	})
	t.Run("a model for sparse stages on the embedded engine", func(t *testing.T) {
		slow(t)
		lite := gguftest.Files(gguftest.Deep("deepseek2", 27))[0] // llama.cpp recognizes it by its layer count
		status, _, data := cluster(t, lite, 2, 2, nil)[0].Post("/v1/completions", request("a", 1, ""))
		expectRefusal(t, status, data, "tandem engine install")
	})
}

func TestLongPromptLearnsOfMissingMemory(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, deep(32), 2, "--memory-limit 100MiB") // 64 KiB of KV per token
		status, _, data := nodes[0].Post("/v1/completions", request(strings.Repeat("x y ", 5000), 1, ""))
		if status != http.StatusServiceUnavailable || !strings.Contains(data, "MiB of memory is missing") {
			t.Errorf("got %d %s", status, data)
		}
	})
}

func TestFailoverNamesTheMemoryThatALongContextLacks(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, deep(12), 3, "--memory-limit 145MiB", abrupt) // 24 KiB of KV per token
		body := fmt.Sprintf(`{"model":"big","prompt":[%s9],"max_tokens":2000,"ignore_eos":true,"stream":true}`, strings.Repeat("9,", 5000))
		running := openStream(t, nodes[0].Client, nodes[0].URL, body)
		nodes[2].Shutdown()
		data, _ := io.ReadAll(running.Body)
		if end := string(data[max(0, len(data)-500):]); !strings.Contains(end, "cannot hold 5001 tokens") || !strings.Contains(end, "of memory is missing") {
			t.Errorf("the stream ends with %s", end)
		}
		time.Sleep(time.Second) // the record follows the response
		_, recent := nodes[0].Get("/admin/requests?limit=1")
		if !strings.Contains(recent, "The split model lost "+nodes[2].Name) || !strings.Contains(recent, "no machine could continue it") {
			t.Errorf("the story: %s", recent)
		}
	})
}

func TestStatusNamesTheMemoryThatALostStageLeavesMissing(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, deep(16), 2, "--memory-limit 72MiB"+oneSlot)
		if got := complete(t, nodes[0], request("a", 1, "")); strings.Count(got.stages, "=") != 2 {
			t.Fatalf("stages %q", got.stages)
		}
		nodes[1].Shutdown()
		nodes[0].Until("it asks for more nodes", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Problems, func(p string) bool {
				return strings.Contains(p, "join more nodes") && strings.Contains(p, "of memory is missing")
			})
		})
	})
}

func TestAlternatingPromptsAreRestoredEveryTime(t *testing.T) {
	inEachMode(t, func(t *testing.T, h house, model []byte, flags string) {
		head := machines(h, model, 2, "--parallel 1 "+flags)[0]
		for turn := range 6 {
			got := complete(t, head, request(fmt.Sprint(turn%2, strings.Repeat(" a long prompt", 25)), 8, ""))
			if turn >= 2 && got.Usage.Details.Cached != (got.Usage.Prompt-1)/64*64 {
				t.Errorf("turn %d: usage %+v", turn, got.Usage)
			}
		}
	})
}
