package pipeline

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

func TestElectionAndCandidates(t *testing.T) {
	peer := func(state member.State, r *reports.StageReport) fleet.Peer {
		return fleet.Peer{Member: member.Member{State: state}, Load: reports.LoadReport{Stages: r}}
	}
	holds := &reports.StageReport{Protocol: wire.Version, Splits: []string{"m"}}
	leads := &reports.StageReport{Protocol: wire.Version, Heads: map[string]*api.Pipeline{"m": {}}}
	peers := map[member.ID]fleet.Peer{
		"0 older": peer(member.Alive, nil), "0 newer": peer(member.Alive, &reports.StageReport{Protocol: wire.Version + 1}),
		"1": peer(member.Draining, leads), "2": peer(member.Alive, holds), "3": peer(member.Alive, holds), "4": peer(member.Alive, leads),
	}
	if nodes := candidates(peers); len(nodes) != 3 || nodes[0].ID != "2" {
		t.Errorf("candidates: %+v", nodes)
	}
	for _, want := range []member.ID{"4", "2", "3", "1", ""} {
		if got, _ := elect(peers, "m"); got != want {
			t.Fatalf("elected %q, want %q", got, want)
		}
		delete(peers, want)
	}
}

func TestHistoryReplacesADamagedFile(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	if err := os.WriteFile(filepath.Join(dir, historyFile), []byte(`{"version":1,"plans":[`), 0o600); err != nil {
		t.Fatal(err)
	}
	openHistory(dir, log).recordPlan(wire.Plan{Digest: "m", Generation: 3})
	if plan, _ := openHistory(dir, log).lookup("m"); plan.Generation != 3 {
		t.Errorf("got %+v", plan)
	}
}

func TestStagesNeedNoMoreThanTheHeadPlans(t *testing.T) {
	for _, name := range []string{"llama", "qwen3", "gpt-oss"} {
		path := filepath.Join(t.TempDir(), "m.gguf")
		if err := os.WriteFile(path, gguftest.Files(gguftest.Named(strings.Replace(name, "gpt-oss", "llama", 1), 6))[0], 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := gguf.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if name == "gpt-oss" { // its last stage has an embedding table beside the output head
			f.Architecture, f.Metadata[name+".block_count"] = name, uint32(6)
		}
		m, err := slice.Describe(f)
		if err != nil {
			t.Fatal(err)
		}
		sizes, err := runner.Headers.Sizes(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, gpuLayers := range []int{0, -1} {
			shape := engine.Shape{Context: 4096, Sequences: 1, MicroBatch: 512, KVType: "f16", GPULayers: gpuLayers}
			planned := sizes.Model(shape)
			for _, st := range [][2]int{{0, 2}, {2, 4}, {4, 6}, {0, 6}} {
				want := planned.Buffers - 64<<10 + 1024 // the slack would hide the tensors of so small a model
				for i := st[0]; i < st[1]; i++ {
					want += planned.Weights[i] + planned.KV[i]
				}
				if st[1] == m.Layers {
					want += planned.Output
				}
				got, err := engine.EstimateMemory(runner.Headers.Stage(m, st[0], st[1]), shape)
				if err != nil || got.Total()+got.Device > want {
					t.Errorf("%s, layers %v, --gpu-layers %d: %d bytes, but %d planned: %v", name, st, gpuLayers, got.Total()+got.Device, want, err)
				}
			}
		}
	}
}
