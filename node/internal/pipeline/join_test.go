package pipeline_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/kvstore/block"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/internal/pipeline"
	"tandem/node/internal/rpc"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
	"tandem/xfer"
)

// gpu is a device that plans can count on for so many bytes.
func gpu(bytes int64, free bool) []engine.Device {
	d := engine.Device{Name: "GPU0", Kind: "gpu", TotalBytes: bytes + 512<<20}
	if free {
		d.FreeBytes = d.TotalBytes
	}
	return []engine.Device{d}
}

// wide has 32 KiB of KV per token.
var wide = sync.OnceValue(func() []byte {
	m := gguftest.Llama()
	m.Layers, m.KVHeads, m.HeadDim, m.Embedding = 16, 4, 128, 256
	return m.Bytes()
})

const (
	wideSlot = " --ctx 4096 --parallel 1"
	halfWide = " --memory-limit 170MiB" // too little for the whole model
)

// startUnready starts a machine whose default model cannot be loaded.
func startUnready(t *testing.T, h house, s spec) machine {
	t.Helper()
	m := h.Add(s)
	m.Start()
	wait, cancel := context.WithTimeout(t.Context(), nodetest.Patience)
	defer cancel()
	if m.WaitReady(wait) == nil {
		t.Fatalf("one node is ready with %s", s.Flags)
	}
	return m
}

// withFile puts a file into the data directory before the node starts.
func withFile(t *testing.T, name, content string) func(*spec) {
	return func(s *spec) {
		configure(s, func(c *node.Config) {
			if err := os.WriteFile(filepath.Join(c.DataDir, name), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestJoiningNodeDoesNotCopyASplitModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		holder := startUnready(t, h, spec{Flags: "--stages 2 --model " + h.WriteModel("big", llama())})
		joined := h.Start(spec{Configure: func(c *node.Config) { c.Devices = func() []engine.Device { return gpu(1, false) } }})
		joined.Until("the pipeline is ready", pipelineReady)
		if got := complete(t, joined, `{"prompt":"a","max_tokens":1}`); got.stages == "" {
			t.Error("the split model is not the default")
		}
		if holder.Holders("big") != 0 {
			t.Error("the whole model was copied")
		}
	})
}

// Each holder starts to lead before it has heard that the other one does.
func TestHoldersThatStartTogetherLoadEachStageOnce(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		loads, plans := &logCounter{text: `"stage loaded"`}, &logCounter{text: "msg=model_loading"}
		flags := "--stages 2 --model " + h.WriteModel("big", wide()) + wideSlot + halfWide
		var holders []machine
		for range 2 {
			s := spec{Flags: flags, LoadTime: 10 * time.Second, Link: memnet.Link{BitsPerSecond: 1e9, Latency: 20 * time.Millisecond}}
			loads.watch(&s)
			plans.watch(&s)
			holders = append(holders, h.Add(s))
		}
		for _, m := range holders {
			m.Start()
		}
		holders[0].Until("the pipeline is ready", pipelineReady)
		time.Sleep(time.Minute)
		complete(t, holders[0], request("a", 1, ""))
		if plans.Load() != 2 || loads.Load() != 2 {
			t.Errorf("%d plans and %d loads of stages, want one plan of each holder and one load of each stage", plans.Load(), loads.Load())
		}
	})
}

func TestReadyWhenTheHeadHasAnotherDefault(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		id := func(digit string) func(*spec) { return withFile(t, "node-id", strings.Repeat(digit, 32)) } // the lowest leads
		head := machines(h, llama(), 1, "--stages 2", id("1"))[0]
		other := h.Add(spec{Flags: "--stages 2 --model " + h.WriteModel("big", llama())})
		id("f")(&other.Spec)
		other.Start()
		head.Until("the other holder is ready", func(node.Status) bool { return other.Ready() == nil })
		if complete(t, head, request("a", 1, "")).stages == "" {
			t.Error("the model is not split")
		}
	})
}

// After a power cut, both holders begin to load their default, and one gives way.
func TestLosingTheElectionIsNoFailedLoad(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		flags := "--stages 2 --model " + h.WriteModel("big", llama())
		nodes := []machine{h.Add(spec{Flags: flags}), h.Add(spec{Flags: flags})}
		for range 2 {
			for _, n := range nodes {
				n.Start()
			}
			nodes[0].Until("both are ready", func(node.Status) bool { return nodes[0].Ready() == nil && nodes[1].Ready() == nil })
			for _, n := range nodes {
				if failed := n.Metric(`tandem_model_loads_total{result="failed"}`); failed != 0 {
					t.Errorf("%s counts %d failed loads", n.Name, failed)
				}
			}
			for _, n := range nodes {
				n.Kill()
			}
		}
	})
}

func TestPeersThatCannotWriteCostOneReload(t *testing.T) {
	for role, tries := range map[string]bool{"auto": true, "decode": false} {
		t.Run(role, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h house) {
				var free atomic.Bool
				fetches := &logCounter{text: "a stage did not load"}
				nodes := machines(h, wide(), 3, wideSlot, func(s *spec) {
					if s.Name == "n0" {
						s.Flags += " --role " + role
						fetches.watch(s)
						withFile(t, "pipelines.json", `{"version":1,"speed":{"decode":1,"prefill":1}}`)(s) // slow, whatever the links measure
						return
					}
					s.Flags += " --memory-limit 256MiB" // for half of the model and its buffers in RAM
					s.Configure = func(c *node.Config) {
						c.Devices = func() []engine.Device { return gpu(160<<20, free.Load()) }
						c.FreeDisk = func(string) (int64, error) { return 1 << 40, nil } // as under a quota
					}
				})
				free.Store(true)
				nodes[1].SetDiskExhausted(true)
				nodes[2].SetDiskExhausted(true)
				got := complete(t, nodes[0], request("a", 1, ""))
				before := fetches.Load()
				if got.stages != "" || before > 0 != tries {
					t.Fatalf("stages %q after %d fetches", got.stages, before)
				}
				time.Sleep(2 * pipeline.RetryInterval)
				if complete(t, nodes[0], request("a", 1, "")); fetches.Load() != before {
					t.Error("the model was unloaded for the same peers")
				}
			})
		})
	}
}

func TestPipelineWithADraftModelStaysLoaded(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		head := machines(h, llama(), 2, "--stages 2", func(s *spec) {
			if s.Name == "n0" {
				s.Flags += " --draft-model " + h.WriteModel("small", gguftest.Llama().Bytes())
			}
		})[0]
		complete(t, head, request("a", 1, ""))
		head.Until("the draft model is loaded", func(s node.Status) bool {
			return slices.ContainsFunc(s.Models, func(m node.ModelStatus) bool { return m.Name == "big" && m.Speculation.DraftModel == "small" })
		})
		before := manager(head).Loaded("big")
		if time.Sleep(2 * pipeline.RetryInterval); manager(head).Loaded("big") != before {
			t.Error("the pipeline was reloaded")
		}
	})
}

func TestPipelineCompetesWithANodeThatHoldsTheWholeModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		head := machines(h, wide(), 2, wideSlot+halfWide)[0]
		want := complete(t, head, request("a", 1, "")).stages
		whole := h.Start(spec{Name: "whole", Flags: "--stages off --model " + builtin.Name + " --model " + h.WriteModel("big", wide())})
		head.Until("the other node has the model", func(node.Status) bool { return head.Holders("big") == 1 })
		whole.Until("it knows the head", func(node.Status) bool { return whole.Holders("big") == 1 })
		if got := complete(t, whole, request("a", 1, "")).stages; got != want || got == "" {
			t.Errorf("stages %q, want the loaded %q", got, want)
		}
		for _, state := range []string{"loaded", "unloaded"} {
			l, err := manager(head).Reported("big")
			if err != nil || !l.Ready || l.Fingerprint == (block.Fingerprint{}) || l.BlockTokens != 0 {
				t.Errorf("%s: the head reports %+v, %v", state, l, err)
			}
			if err := manager(head).Unload(t.Context(), "big"); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestDefaultModelIsSplitAlthoughANodeHeldItWholeFirst(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		model := " --model " + h.WriteModel("big", wide())
		head := startUnready(t, h, spec{Flags: wideSlot + halfWide + model})
		whole := h.Start(spec{Name: "whole", Flags: "--stages off" + model})
		whole.Until("the head is ready", func(node.Status) bool { return head.Ready() == nil })
		stage := h.Start(spec{Name: "stage", Flags: wideSlot + halfWide + " --model " + builtin.Name})
		stage.Until("the pipeline is ready", pipelineReady)
	})
}

// A node without pipelines asks the same node again only after "moved".
func TestOlderEntryNodeIsToldToContinueAfterALostStage(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 3, "--stages 2", abrupt)
		lost := remoteStage(nodes, complete(t, nodes[0], request("a", 1, "")).stages)
		s, err := manager(nodes[0]).Call(t.Context(), manager(nodes[0]), "generate")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		call := fmt.Sprintf(`{"model":"big","digest":"%x","request":{"Tokens":[9],"Sampling":{"IgnoreEOS":true,"TopLogprobs":-1}}}`, sha256.Sum256(llama()))
		var part rpc.Response
		if err := errors.Join(xfer.WriteMessage(s, []byte(call)), rpc.ReadJSON(s, rpc.ResponseMax, &part)); err != nil || !part.Accepted {
			t.Fatal(part, err)
		}
		lost.Shutdown()
		for part.Accepted || part.Token != nil {
			part = rpc.Response{}
			if err := rpc.ReadJSON(s, rpc.ResponseMax, &part); err != nil {
				t.Fatal(err)
			}
		}
		if part.Moved == "" || part.Crash == nil {
			t.Errorf("the response ends with %+v", part)
		}
	})
}

func TestFallbackToALocalLoadEvictsIdleModels(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		holder := machines(h, wide(), 3, wideSlot, func(s *spec) {
			if s.Name == "n0" {
				s.Flags += " --memory-limit 230MiB" // for either model
				return
			}
			s.Flags += halfWide
			s.Configure = func(c *node.Config) {
				c.Devices = func() []engine.Device { return gpu(160<<20, false) } // reported, but taken by another program
			}
		})[0]
		if got := complete(t, holder, request("a", 1, "")); got.stages != "" {
			t.Errorf("stages %q", got.stages)
		}
		if manager(holder).Loaded(builtin.Name) != nil {
			t.Error("the idle model is still loaded")
		}
	})
}
