package pipeline_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/need"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// unsliceable adds a hyperparameter for which rewritten slices are not proved. llama.cpp ignores it.
func unsliceable(w *gguf.Writer, arch string) *gguf.Writer {
	w.Set(arch+".unknown_layer_pattern", uint32(3))
	return w
}

// inForm adds to a configuration of cluster that a model is split in one form, and checks that when the test ends.
// Stock engines on CPUs get rewritten slices only if a node remembers such a plan.
func inForm(t *testing.T, sparse bool, model []byte, change func(*node.Config)) func(*node.Config) {
	return func(c *node.Config) {
		change(c)
		history := filepath.Join(c.DataDir, "pipelines.json")
		if isHead := len(c.Models) > 1; isHead {
			t.Cleanup(func() {
				if plans, err := os.ReadFile(history); err != nil || strings.Contains(string(plans), `"sparse":true`) != sparse {
					t.Errorf("want sparse %v, got %s, %v", sparse, plans, err)
				}
			})
		} else if !sparse {
			plans := fmt.Appendf(nil, `{"version":1,"plans":[{"digest":"%x","generation":1,"stages":[{"node":"gone","to":1}]}]}`, sha256.Sum256(model))
			if err := errors.Join(os.MkdirAll(c.DataDir, 0o700), os.WriteFile(history, plans, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func wideWriter() *gguf.Writer {
	m := gguftest.Llama()
	m.Layers, m.KVHeads, m.HeadDim, m.Embedding = 16, 4, 128, 256
	return m.Writer()
}

func storedSlices(m machine) []string {
	found, _ := filepath.Glob(filepath.Join(sliceDir(m), "*"))
	return found
}

func TestSparseStagesKeepWholeStates(t *testing.T) {
	for name, engine := range map[string]enginetest.Options{"cut anywhere": {}, "recurrent": {Recurrent: true}} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h house) {
				w := unsliceable(wideWriter(), "llama")
				w.Set(enginetest.WholeKey, uint64(2000)) // two parts
				nodes := machines(h, gguftest.Files(w)[0], 2, wideSlot+halfWide, func(s *spec) { s.Engine = engine })
				body := request(strings.Repeat("a long prompt ", 50), 8, "")
				cold := complete(t, nodes[0], body)
				if cold.stages == "" || len(storedSlices(nodes[0])) != 0 || len(storedSlices(nodes[1])) != 1 {
					t.Fatalf("stages %q with the slices %v and %v", cold.stages, storedSlices(nodes[0]), storedSlices(nodes[1]))
				}
				expectCached := func(when string) {
					t.Helper()
					got := complete(t, nodes[0], body)
					if sameChoices(t, got, cold); got.Usage.Details.Cached < (got.Usage.Prompt-16)/64*64 {
						t.Errorf("%s: usage %+v", when, got.Usage)
					}
				}
				expectCached("in its slot")
				complete(t, nodes[0], request(strings.Repeat("something else ", 20), 8, ""))
				expectCached("after another request")
				for _, n := range nodes {
					n.Shutdown()
				}
				for _, n := range nodes {
					n.Start()
				}
				h.Settle()
				expectCached("after a restart")
			})
		})
	}
}

func TestHeadWithoutRoomReadsItsOwnFile(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, wide(), 2, wideSlot+halfWide)
		nodes[0].SetDiskFull(true)
		if got := complete(t, nodes[0], request("a", 4, "")); got.stages == "" || len(storedSlices(nodes[0])) != 0 {
			t.Errorf("stages %q, and the head has %v", got.stages, storedSlices(nodes[0]))
		}
	})
}

func TestStagesGetTheirLayersDuringThePull(t *testing.T) {
	need.Slow(t)
	household.Run(t, func(t *testing.T, h house) {
		const bitsPerSecond = 8e6
		large := gguftest.Llama()
		large.Layers, large.Embedding, large.FF = 16, 256, 2048
		file := large.Bytes()
		h.Publish("big", file)
		h.SetInternet(memnet.Link{BitsPerSecond: bitsPerSecond})
		nodes := h.StartCluster(3, spec{Flags: "--stages 3 --planner off" + oneSlot, Link: memnet.Link{BitsPerSecond: 1.25 * bitsPerSecond}})
		began := time.Now()
		status, _, text := nodes[0].Post("/api/pull", `{"model":"big"}`)
		if status != http.StatusOK || !strings.Contains(text, `"success"`) || !strings.Contains(text, "and copying layers to") {
			t.Fatalf("%d %s", status, text[max(0, len(text)-500):])
		}
		got := complete(t, nodes[0], request("a", 1, ""))
		download := float64(8*len(file)) / bitsPerSecond
		// In virtual time. The file has only 13 chunks, of which the stages need three after the download.
		// Their layers alone would take another half of its time.
		if ratio := time.Since(began).Seconds() / download; strings.Count(got.stages, "=") != 3 || ratio > 1.35 {
			t.Errorf("stages %q after %.2f times the download of %.0f s", got.stages, ratio, download)
		}
	})
}

func TestSeparateMTPFileInAPipeline(t *testing.T) {
	stock := stockEngine(t)
	assisted, assistant := gguftest.Assisted(10000)
	predicting := func() *gguf.Writer { return gguftest.Predicting("glm4moe", 4, 10000) }
	headless := gguftest.Headless(predicting(), 4)
	headless.Set("glm4moe.block_count", uint32(4))
	headless.Set("glm4moe.nextn_predict_layers", uint32(0))
	for name, files := range map[string][][]byte{
		"rewritten": gguftest.Files(headless, gguftest.HeadOnly(predicting(), 4)),
		"sparse":    gguftest.Files(unsliceable(assisted, "gemma4"), assistant),
	} {
		t.Run(name, func(t *testing.T) {
			head := cluster(t, files[0], 2, 2, inForm(t, name == "sparse", files[0], func(c *node.Config) {
				if stock(c); len(c.Models) > 1 {
					if err := os.WriteFile(filepath.Join(filepath.Dir(c.Models[1]), "mtp-big.gguf"), files[1], 0o600); err != nil {
						t.Fatal(err)
					}
				}
			}))[0]
			if c, s := predictions(t, head); c.stages == "" || !s.MTP || s.PredictedRight*10 < s.Predicted*9 {
				t.Errorf("%+v on stages %q", s, c.stages)
			}
		})
	}
}
