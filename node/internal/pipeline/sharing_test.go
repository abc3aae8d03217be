package pipeline_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf/gguftest"
)

func TestPipelineAndSmallModelBothProgress(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2 --memory-limit 64MiB"+oneSlot)
		for range 3 {
			var requests sync.WaitGroup
			requests.Go(func() { complete(t, nodes[0], request("a", 1, "")) })
			for _, n := range nodes {
				requests.Go(func() { post(t, n, "/api/generate", fmt.Sprintf(`{"model":%q}`, builtin.Name)) })
			}
			requests.Wait()
		}
	})
}

func TestNamesShareAPipelineAndItsHold(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2")
		post(t, nodes[0], "/api/generate", `{"model":"big","keep_alive":-1}`)
		post(t, nodes[0], "/api/create", `{"model":"tutor","from":"big","system":"You are a tutor.","stream":false}`)
		if got := complete(t, nodes[0], `{"model":"tutor","prompt":"a","max_tokens":1}`); got.stages == "" {
			t.Error("the second name is not split")
		}
		nodes[1].Until("each node has one stage, which is held", func(s node.Status) bool {
			stages, held := 0, 0
			for _, m := range s.Cluster.Members {
				for i := 0; m.Memory != nil && i < len(m.Memory.Residents); i++ {
					if r := m.Memory.Residents[i]; r.Kind == "stage" {
						if stages++; r.Held && r.Demand > 0 {
							held++
						}
					}
				}
			}
			return stages == 2 && held == 2
		})
	})
}

func TestFailedStageIsNamed(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2")
		if err := os.RemoveAll(sliceDir(nodes[1])); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(sliceDir(nodes[1]), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		status, _, data := nodes[0].Post("/v1/completions", request("a", 1, ""))
		if status != http.StatusServiceUnavailable || !strings.Contains(data, "n1 (") || !strings.Contains(data, syscall.ENOTDIR.Error()) {
			t.Errorf("got %d %s", status, data)
		}
	})
}

func TestReadinessFollowsTheStagesOfTheDefaultModel(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2")
		manager(nodes[0]).SetDefault("big")
		complete(t, nodes[0], request("a", 1, ""))
		nodes[1].Shutdown()
		nodes[0].Until("it is not ready", func(s node.Status) bool { return !s.Node.Ready && strings.Contains(s.Node.Reason, "big") })
		h.Start(spec{Name: "n2", Flags: "--stages 2 --model " + builtin.Name})
		nodes[0].Until("it is ready again", func(s node.Status) bool { return s.Node.Ready })
	})
}

func TestDeletingAModelEverywhereFreesItsSlices(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 2, "--stages 2")
		other := gguftest.Llama()
		other.Layers = 4
		data := other.Bytes()
		digest := fmt.Sprintf("sha256:%x", sha256.Sum256(data))
		if status, _, data := nodes[0].Post("/api/blobs/"+digest, string(data)); status != http.StatusCreated {
			t.Fatal(status, data)
		}
		post(t, nodes[0], "/api/create", fmt.Sprintf(`{"model":"other","files":{"other.gguf":%q},"stream":false}`, digest))
		complete(t, nodes[0], request("a", 1, ""))
		complete(t, nodes[0], `{"model":"other","prompt":"a","max_tokens":1}`)
		expect := func(want int) {
			t.Helper()
			for _, n := range nodes {
				if found, err := os.ReadDir(sliceDir(n)); len(found) != want {
					t.Errorf("%d slices, want %d (%v)", len(found), want, err)
				}
			}
		}
		expect(2)
		post(t, nodes[0], "/admin/cluster/withdraw", `{"model":"other"}`)
		expect(1)
	})
}
