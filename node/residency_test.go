package node_test

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func untilHolders(nodes []*household.Machine, model string, others int) {
	for _, n := range nodes {
		n.Until("it knows where "+model+" is", func(node.Status) bool { return n.Holders(model) == others })
	}
}

func completionOf(model string) string {
	return fmt.Sprintf(`{"model":%q,"prompt":"a","max_tokens":1}`, model)
}

func untilStatus(n *household.Machine, model string, want int, text string) {
	n.Until(fmt.Sprintf("%s answers %d with %q for %s", n.Name, want, text, model), func(node.Status) bool {
		status, _, data := n.Post("/v1/completions", completionOf(model))
		return status == want && strings.Contains(data, text)
	})
}

func TestRequestsAndLoadsAvoidEvicting(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		models := modelFlag(t, h, "talk", gguftest.Qwen3().Writer()) + modelFlag(t, h, "coder", gguftest.Gemma3().Writer())
		nodes := h.StartCluster(2, tinySpec(h, says("x"), "--max-models 1"+models))
		untilHolders(nodes, "talk", 1)
		untilHolders(nodes, "coder", 1)
		holds := func(on int, model string) {
			nodes[0].Until(model+" is reported", func(s node.Status) bool {
				m, changes := s.Cluster.Members[on].Memory, s.Cluster.Members[on].Changes
				return len(changes) == 3 && changes[1].Name == "tiny" && strings.Contains(changes[1].Reason, model) && changes[2].Loaded &&
					len(m.Residents) == 1 && m.Residents[0].Name == model && m.Residents[0].Demand > 0 && !m.Residents[0].Loading &&
					!m.Residents[0].Busy && m.Residents[0].Held == (model == "talk")
			})
		}
		wantResponse(t, nodes[0], "/api/generate", `{"model":"talk","keep_alive":-1}`, 200, "")
		holds(0, "talk")
		_, head, _ := nodes[0].Post("/v1/completions", completionOf("coder"))
		if reason := head.Get("X-Tandem-Reason"); !strings.HasPrefix(reason, "n2: evicts tiny; ") || !strings.Contains(reason, "n1 would evict talk") {
			t.Errorf("reason %q", reason)
		}
		holds(1, "coder")
		wantResponse(t, nodes[0], "/api/generate", `{"model":"tiny"}`, 200, "")
		if got := layoutStatus(nodes[0]).Models; len(got) != 1 || got[0].Name != "talk" {
			t.Errorf("a load evicted the held model: %+v", got)
		}
		wantResponse(t, nodes[0], "/admin/models/load", `{"model":"coder"}`, 200, "")
		if got := layoutStatus(nodes[0]).Models; len(got) != 1 || got[0].Name != "coder" {
			t.Errorf("the operator's load went elsewhere: %+v", got)
		}
	})
}

func TestLargeJobIsSpreadOverReplicas(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(3, household.Spec{Flags: modelFlag(t, h, "notes", gguftest.Qwen3().Embedder())})
		nodes[0].Until("it knows the replicas", func(s node.Status) bool {
			return !slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.Memory == nil || len(m.Memory.Residents) == 0 })
		})
		inputs := make([]string, 300)
		for i := range inputs {
			inputs[i] = fmt.Sprint("note ", i)
		}
		inputs[200] = strings.Repeat("long ", 300)
		request := func(more string) string {
			list, _ := json.Marshal(inputs)
			return fmt.Sprintf(`{"model":"notes","input":%s%s}`, list, more)
		}
		type vectors struct {
			Embeddings [][]float64
			Tokens     int `json:"prompt_eval_count"`
		}
		status, head, data := nodes[0].Post("/api/embed", request(""))
		if reason := head.Get("X-Tandem-Reason"); status != 200 || strings.Count(reason, "other inputs on") != 2 || head.Get("X-Tandem-Truncated") != "1" {
			t.Fatalf("%d %v %.200s", status, head, data)
		}
		wantResponse(t, nodes[0], "/api/embed", request(`,"truncate":false`), 400, "input 200 has")
		var spread vectors
		if err := json.Unmarshal([]byte(data), &spread); err != nil {
			t.Fatal(err)
		}
		whole := postTo[vectors](t, nodes[0], "/api/embed", request(`,"keep_alive":0`)) // which is not split
		near := func(a, b []float64) bool {
			return slices.EqualFunc(a, b, func(x, y float64) bool { return math.Abs(x-y) < 1e-6 })
		}
		if len(whole.Embeddings) != len(inputs) || near(whole.Embeddings[0], whole.Embeddings[1]) ||
			spread.Tokens != whole.Tokens || !slices.EqualFunc(spread.Embeddings, whole.Embeddings, near) {
			t.Errorf("spread: %d vectors of %d tokens; whole: %d of %d, or other vectors", len(spread.Embeddings), spread.Tokens, len(whole.Embeddings), whole.Tokens)
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

func TestOneNameMeansOneFile(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		withNotes := func(i int) household.Spec {
			m := gguftest.Qwen3()
			m.Seed = uint64(i)
			path := h.WriteModel("notes", m.Bytes())
			if err := os.Chtimes(path, time.Time{}, time.Now().Add(-time.Duration(i)*time.Hour)); err != nil {
				t.Fatal(err)
			}
			return tinySpec(h, says("x"), "--model "+path)
		}
		nodes := startMachines(h, tinySpec(h, says("x"), ""), withNotes(1), withNotes(2))
		newest := gguftest.Qwen3()
		newest.Seed = 1
		for _, n := range nodes {
			saysProblem(n, "model notes is a different file on n2", "and n3", "that of n2")
			n.Until("it lists the conflict", func(s node.Status) bool { return len(s.Conflicts) == 1 && s.Conflicts[0].Model == "notes" })
			for path, body := range map[string]string{"/v1/completions": completionOf("notes"), "/v1/embeddings": `{"model":"notes","input":"a"}`} {
				if status, head, data := n.Post(path, body); status != 200 || head.Get("X-Tandem-Node") != "n2" || !strings.Contains(head.Get("X-Tandem-Warning"), "different file") {
					t.Errorf("%s %s: %d %v %.200s", n.Name, path, status, head, data)
				}
			}
			if _, about := n.Get("/v1/models/notes"); !strings.Contains(about, digestOf(newest.Bytes())) {
				t.Errorf("%s shows %s", n.Name, about)
			}
		}
	})
}

func TestModelOfAnAbsentNodeIsAway(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		models := modelFlag(t, h, "talk", gguftest.Qwen3().Writer()) + modelFlag(t, h, "coder", gguftest.Gemma3().Writer())
		nodes := startMachines(h, tinySpec(h, says("x"), ""), tinySpec(h, says("x"), ""), tinySpec(h, says("x"), models))
		leave := func() {
			for _, n := range nodes[:2] {
				untilStatus(n, "talk", 200, "")
				untilStatus(n, "coder", 200, "")
			}
			nodes[2].Shutdown()
			untilStatus(nodes[0], "talk", 503, "node n3 is away")
		}
		leave()
		nodes[1].Restart()
		for _, n := range nodes[:2] {
			wantResponse(t, n, "/v1/embeddings", `{"model":"talk","input":"a"}`, 503, "node n3 is away")
			wantResponse(t, n, "/api/show", `{"model":"talk"}`, 200, `"completion"`)
			n.Until("its status has both", func(s node.Status) bool {
				return len(s.Away) == 2 && s.Away[1].Model == "talk" && s.Away[1].Node == "n3"
			})
			if _, list := n.Get("/v1/models"); !strings.Contains(list, `"id":"talk"`) || !strings.Contains(list, "node n3 (away)") {
				t.Errorf("%s lists %s", n.Name, list)
			}
		}
		startAgain(nodes[2])
		leave()
		wantResponse(t, nodes[0], "/admin/cluster/withdraw", `{"model":"coder"}`, 200, "")
		untilStatus(nodes[1], "coder", 404, "")
		untilStatus(nodes[1], "talk", 503, "node n3 is away")
		wantResponse(t, nodes[0], "/admin/cluster/remove", `{"node":"n3"}`, 200, "")
		untilStatus(nodes[0], "talk", 404, "")
		untilStatus(nodes[1], "talk", 404, "")
	})
}

func TestModelOfAnAbsentDiskIsAway(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		disk := filepath.Join(t.TempDir(), "disk")
		if err := os.Mkdir(disk+".off", 0o700); err != nil {
			t.Fatal(err)
		}
		for name, m := range map[string]gguftest.Model{"late": gguftest.Qwen3(), "found": gguftest.Gemma3(), "deleted": gguftest.Gemma3()} {
			if err := m.WriteFile(filepath.Join(disk+".off", name+".gguf")); err != nil {
				t.Fatal(err)
			}
		}
		move := func(from, to string) {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
		t.Setenv("LLAMA_CACHE", disk)
		holder := h.Start(tinySpec(h, says("x"), "--model "+filepath.Join(disk, "late.gguf")))
		t.Setenv("LLAMA_CACHE", "")
		peer := h.Start(tinySpec(h, says("x"), ""))
		untilStatus(holder, "late", 503, "node n1 cannot reach its file")
		untilStatus(peer, "late", 503, "node n1 cannot reach its file")
		move(disk+".off", disk)
		untilStatus(peer, "late", 200, "")
		untilStatus(peer, "found", 200, "")
		move(filepath.Join(disk, "deleted.gguf"), filepath.Join(disk, "gone"))
		untilStatus(holder, "deleted", 404, "")
		move(disk, disk+".off")
		untilStatus(holder, "found", 503, "node n1 cannot reach its file")
		if status, data := holder.Delete("/api/delete", `{"model":"found"}`); status != 200 {
			t.Errorf("%d %s", status, data)
		}
		untilStatus(holder, "found", 404, "")
	})
}

func TestDefaultModelIsRetried(t *testing.T) {
	t.Parallel()
	c := nodetest.Config(t, t.TempDir())
	if err := os.Rename(c.Models[0], c.Models[0]+".off"); err != nil {
		t.Fatal(err)
	}
	n := launch(t, c)
	if err := n.WaitReady(t.Context()); err == nil {
		t.Fatal("it is ready without its model")
	}
	if err := os.Rename(c.Models[0]+".off", c.Models[0]); err != nil {
		t.Fatal(err)
	}
	for deadline := time.After(nodetest.Patience); n.Ready() != nil; {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-deadline:
			t.Fatal(n.Ready())
		}
	}
}

func TestModelFlagAsksPeersBeforeARegistry(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := newHub(gguftest.Qwen3().Bytes())
		first := h.StartCluster(1, hub.spec(h))
		if status, data := pull(first[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		second := h.Start(household.Spec{Flags: "--model " + hubModel, Configure: hub.attach})
		if !has(second) || hub.downloads.Load() != 1 {
			t.Errorf("has it: %v, after %d downloads", has(second), hub.downloads.Load())
		}
	})
}
