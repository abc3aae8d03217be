package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func TestSpeculationSurvivesFailover(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		want := strings.Repeat("count += 1; ", 35) + strings.Repeat("count -= 2; ", 35) + "done"
		o := enginetest.Options{StepTime: 10 * time.Millisecond, Script: func(string) (string, bool) { return want, true }}
		nodes := h.StartCluster(3, tinySpec(h, o, ""))
		drain(t, nodes[0], nodes[1], nodes[2])
		resp := openChat(t, t.Context(), nodes[0], "count", "")
		lost, spare := nodes[1], nodes[2]
		if resp.Header.Get("X-Tandem-Node") == spare.Name {
			lost, spare = spare, lost
		}
		got := read(t, resp, func(text string) {
			if len(text) > 80 && lost.Running() {
				lost.Kill()
			}
		})
		if got.text != want || got.completion != len(want) {
			t.Errorf("%d tokens: %q", got.completion, got.text)
		}
		if s := layoutStatus(spare).Models[0].Speculation; !s.Enabled || s.Accepted == 0 {
			t.Errorf("the node that took over reports %+v", s)
		}
	})
}

// withDraft selects the real engine and a draft model for nodetest.Model.
func withDraft(t *testing.T, c *node.Config) {
	withoutSelfBench(c)
	c.LoadBackend, c.OpenReader, c.Threads = nil, nil, 1
	m := gguftest.Llama()
	m.Layers, c.DraftModel = 1, filepath.Join(t.TempDir(), "small.gguf")
	if err := m.WriteFile(c.DraftModel); err != nil {
		t.Fatal(err)
	}
}

func TestDraftModelLoadsWithItsTarget(t *testing.T) {
	t.Parallel()
	without := layoutStatus(nodetest.Start(t, enginetest.Options{}, nil)).Models[0]
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		withDraft(t, c)
		c.MaxModels = 1
	})
	ask(t, n, chat("hello", `,"max_tokens":30`), 200)
	if m := layoutStatus(n).Models[0]; !llama.Driver().UsesAVX2() { // as in a plain `go test`
		if m.Speculation.Enabled || !strings.Contains(m.Speculation.Reason, "round by batch size") {
			t.Errorf("without AVX2, a model of floats reports %+v", m.Speculation)
		}
	} else if m.Speculation.DraftModel != "small" || m.MemoryBytes <= without.MemoryBytes {
		t.Errorf("%+v in %d bytes, %d without a draft model", m.Speculation, m.MemoryBytes, without.MemoryBytes)
	}
	if status, _, body := n.Post("/v1/completions", fmt.Sprintf(`{"model":%q,"prompt":"hi","max_tokens":5}`, builtin.Name)); status != 200 {
		t.Fatalf("a model with another vocabulary: %d %s", status, body)
	}
	if s := layoutStatus(n).Models[0].Speculation; !s.Enabled || s.DraftModel != "" || !strings.Contains(s.Reason, "vocabulary") {
		t.Errorf("a model with another vocabulary reports %+v", s)
	}
}

func TestDraftModelWithAnotherVocabularyIsRefused(t *testing.T) {
	t.Parallel()
	c := nodetest.Config(t, t.TempDir())
	withDraft(t, &c)
	written := os.WriteFile(c.Models[0], builtin.GGUF, 0o600)
	n, err := node.New(c)
	if err := errors.Join(written, err); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithTimeout(t.Context(), nodetest.Patience)
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	err = n.WaitReady(ctx)
	stop()
	<-ended
	if want := "small cannot draft for " + nodetest.Model; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}
