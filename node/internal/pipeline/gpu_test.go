package pipeline_test

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/stock/stocktest"
	"tandem/node/engine/worker"
	"tandem/node/internal/loadopts"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

var samples = flag.String("samples", "", "a directory with the models of `tools/e2e/graph_stages.py --generate`")

// onGPU runs the stages of a file on the stock engine's GPU, in place of those of the model "big". That bypasses the
// self-test, which takes each node many minutes on a software device. graph_stages.py has whole nodes, for faster ones.
func onGPU(t *testing.T, path string) func(*node.Config) {
	l := stocktest.Locate(t)
	driver, err := worker.Open(t.Context(), worker.Config{Args: []string{l.Libraries, l.Backends}, Command: func(program string, args ...string) *exec.Cmd {
		argv, env := l.Command(program, args...)
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Env = slices.Concat(os.Environ(), env)
		return cmd
	}})
	if err != nil {
		t.Fatal(err)
	}
	return func(c *node.Config) {
		c.Context, c.Parallel, c.Speculate = 256, 1, "off"
		c.OpenReader = func(file string) (engine.VocabReader, error) {
			if filepath.Base(file) == "big.gguf" {
				file = path
			}
			return driver.OpenReader(file)
		}
		c.LoadExperts = func(string) (engine.Experts, error) { return nil, errors.New("this test has no groups") }
		c.LoadBackend = func(ctx context.Context, o loadopts.Embedded) (engine.Backend, error) {
			if o.Stage.CutsGraph() {
				o.Path, o.GPULayers = path, -1
			}
			return driver.Load(ctx, engine.LoadOptions(o))
		}
	}
}

func TestSparseStagesOnAGPUSurviveALoss(t *testing.T) {
	if *samples == "" {
		t.Skip("needs the GPU and the models of `make test-gpu`")
	}
	paths, err := filepath.Glob(filepath.Join(*samples, "*.gguf"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no models in %s: %v", *samples, err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			header, err := gguf.Open(path)
			if err != nil {
				t.Fatal(err)
			}
			layers, err := slice.DescribeSparse(header)
			if err != nil {
				t.Fatal(err)
			}
			planned := gguftest.Llama() // a node with a backend of its own refuses the file's architecture
			planned.Layers = layers.Layers
			model, config := gguftest.Files(unsliceable(planned.Writer(), "llama"))[0], onGPU(t, path)
			const body = `{"model":"big","prompt":[40,50,60],"max_tokens":40,"temperature":0,"ignore_eos":true,"stream":true}`
			nodes, began := cluster(t, model, 3, 2, config), time.Now()
			want, stages := streamedText(openStream(t, http.DefaultClient, nodes[0].URL, body).Body), ""
			nodes[0].Until("both stages are on a GPU", func(s node.Status) bool {
				if !pipelineReady(s) {
					return false
				}
				stages = s.Pipelines[0].Header()
				return s.Pipelines[0].Stages[0].Device != "CPU" && s.Pipelines[0].Stages[1].Device != "CPU"
			})

			running := openStream(t, http.DefaultClient, nodes[0].URL, body)
			events := bufio.NewReader(running.Body)
			_, _ = events.Peek(1)
			remoteStage(nodes, stages).Close()
			got := streamedText(events)
			_, requests := nodes[0].Get("/admin/requests?limit=1")
			if got != want || want == "" || !strings.Contains(requests, `"moves"`) {
				t.Errorf("got %q, and before the loss %q; %s", got, want, requests)
			}
			t.Logf("on %s, in %v", stages, time.Since(began))
		})
	}
}
