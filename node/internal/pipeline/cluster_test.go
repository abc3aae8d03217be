package pipeline_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func llama() []byte {
	m := gguftest.Llama()
	m.Layers, m.Context, m.Type = 4, 131072, gguf.Q8_0 // these kernels do not round by batch size
	return m.Bytes()
}

// slow marks a test that -short leaves out. None is parallel: real engines would starve the
// links of other clusters.
func slow(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("reloads real models or stops nodes")
	}
}

func start(t *testing.T, change func(*node.Config)) *nodetest.Node {
	t.Helper()
	return nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
		c.Secret, c.Models = "the secret of the tests", []string{builtin.Name}
		c.LoadBackend, c.OpenReader, c.Threads, c.Engine, c.DrainTime = nil, nil, 1, "embedded", time.Millisecond
		change(c)
	})
}

// cluster starts nodes with real engines. Only the first has the model, named "big".
func cluster(t *testing.T, model []byte, nodes, stages int, change func(*node.Config)) (all []*nodetest.Node) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "big.gguf")
	if err := os.WriteFile(path, model, 0o600); err != nil {
		t.Fatal(err)
	}
	for i := range nodes {
		all = append(all, start(t, func(c *node.Config) {
			c.Name, c.Stages = fmt.Sprint("n", i), stages
			if i == 0 {
				c.Models = append(c.Models, path)
			} else {
				c.Join = []string{all[0].GossipAddr()}
			}
			if change != nil {
				change(c)
			}
		}))
	}
	for _, n := range all {
		n.Until("it has all reports", func(node.Status) bool { return n.Holders(builtin.Name) == nodes-1 })
	}
	return all
}

func request(prompt string, tokens int, more string) string {
	return fmt.Sprintf(`{"model":"big","prompt":%q,"max_tokens":%d,"seed":7,"ignore_eos":true%s}`, prompt, tokens, more)
}

type completion struct {
	Choices json.RawMessage
	Usage   struct {
		Prompt  int `json:"prompt_tokens"`
		Details struct {
			Cached int `json:"cached_tokens"`
		} `json:"prompt_tokens_details"`
	}
	stages string
}

// api is a node with real sockets, or a machine in virtual time.
type api interface {
	Post(path, body string) (int, http.Header, string)
	Until(what string, holds func(node.Status) bool)
}

func complete(t *testing.T, n api, body string) (c completion) {
	t.Helper()
	status, header, data := n.Post("/v1/completions", body)
	if err := json.Unmarshal([]byte(data), &c); err != nil || status != http.StatusOK {
		t.Errorf("%d %s", status, data)
	}
	c.stages = header.Get("X-Tandem-Stages")
	return c
}

func sameChoices(t *testing.T, got, want completion) {
	t.Helper()
	if string(got.Choices) != string(want.Choices) {
		t.Errorf("got %s\nwant %s", got.Choices, want.Choices)
	}
}

func unload(n api) {
	n.Post("/api/generate", `{"model":"big","keep_alive":0}`)
	n.Until("no pipeline is loaded", func(s node.Status) bool { return len(s.Pipelines) == 0 })
}

// remoteStage is a node of the pipeline other than the first, among nodes named n0, n1, ...
func remoteStage[N api](nodes []N, stages string) N {
	for i := 1; i < len(nodes); i++ {
		if strings.Contains(stages, fmt.Sprint("n", i, "=")) {
			return nodes[i]
		}
	}
	panic("no remote stage in " + stages)
}

func stream(t *testing.T, n *nodetest.Node, tokens int) *http.Response {
	t.Helper()
	return openStream(t, http.DefaultClient, n.URL, request("story", tokens, `,"stream":true`))
}

func openStream(t *testing.T, client *http.Client, url, body string) *http.Response {
	t.Helper()
	resp, err := client.Post(url+"/v1/completions", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	if resp.StatusCode != http.StatusOK {
		data, _ := io.ReadAll(resp.Body)
		t.Fatalf("%s %s", resp.Status, data)
	}
	return resp
}

func streamedText(r io.Reader) (text string) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		var event struct{ Choices []struct{ Text string } }
		if json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data:")), &event) == nil && len(event.Choices) > 0 {
			text += event.Choices[0].Text
		}
	}
	return text
}

func TestPipelineEqualsOneNode(t *testing.T) {
	alone, nodes := cluster(t, llama(), 1, 0, nil)[0], cluster(t, llama(), 3, 3, nil)
	first := complete(t, nodes[0], request("a", 1, ""))
	var requests sync.WaitGroup
	for i, more := range []string{"", `,"temperature":0`, `,"n":3`, `,"logprobs":3`, `,"presence_penalty":1.5`, `,"grammar":"root ::= [a-f]+"`} {
		body := request(strings.Repeat("shared prefix ", 10)+strings.Repeat("x y", 40*i), 24, more)
		want, entry := complete(t, alone, body), nodes[i%3]
		entry.Until("it knows the pipeline", func(s node.Status) bool { return len(s.Pipelines) == 1 && s.Pipelines[0].Header() == first.stages })
		requests.Go(func() {
			got := complete(t, entry, body)
			if sameChoices(t, got, want); got.stages != first.stages || strings.Count(got.stages, "=") != 3 || want.stages != "" {
				t.Errorf("stages %q, at first %q, alone %q", got.stages, first.stages, want.stages)
			}
		})
	}
	requests.Wait()
	limited := request("<think>", 24, `,"thinking_budget_tokens":4`)
	got := complete(t, nodes[1], limited)
	if sameChoices(t, got, complete(t, alone, limited)); !strings.Contains(string(got.Choices), "/think") {
		t.Errorf("the last stage did not end the reasoning: %s", got.Choices)
	}
	for _, path := range []string{"/v1/models", "/admin/requests", "/admin/status"} {
		if _, body := nodes[1].Get(path); !strings.Contains(body, `"last_layer":3`) {
			t.Errorf("%s lacks the stages: %s", path, body)
		}
	}
	nodes[1].Until("ps has the memory of the stages", func(node.Status) bool {
		_, body := nodes[1].Get("/api/ps")
		return strings.Contains(body, `"big:latest"`) && !strings.Contains(body, `"size":0`)
	})
	stream(t, nodes[1], 1000).Body.Close()
	for _, n := range nodes {
		n.AtRest()
	}
}

func TestStagesRestoreTheirOwnKV(t *testing.T) {
	nodes := cluster(t, llama(), 2, 2, func(c *node.Config) { c.Auto.Context = true })
	body := request(strings.Repeat("a long prompt ", 50), 8, "")
	cold := complete(t, nodes[0], body)
	nodes[0].Post("/api/generate", `{"model":"big","options":{"num_ctx":40000}}`)
	nodes[0].Until("the context has grown", func(s node.Status) bool { return len(s.Pipelines) == 1 && s.Pipelines[0].Context >= 40000 })
	warm := complete(t, nodes[0], body)
	if sameChoices(t, warm, cold); warm.Usage.Details.Cached != (warm.Usage.Prompt-1)/64*64 {
		t.Errorf("usage %+v", warm.Usage)
	}
	for _, n := range nodes {
		n.Until("it has restored its layers", func(s node.Status) bool { return s.KV.TokensSpared == int64(warm.Usage.Details.Cached) })
	}

	unload(nodes[0])
	if status, _, data := nodes[1].Post("/admin/kv/evict", `{"all":true}`); status != http.StatusOK {
		t.Fatal(status, data)
	}
	missed := complete(t, nodes[0], body)
	if sameChoices(t, missed, cold); missed.Usage.Details.Cached != 0 {
		t.Errorf("usage %+v although one stage has nothing", missed.Usage)
	}
}

func TestHybridStagesRestoreCheckpoints(t *testing.T) {
	t.Run("rewritten", func(t *testing.T) { testHybridStagesRestoreCheckpoints(t, false) })
	t.Run("sparse", func(t *testing.T) { testHybridStagesRestoreCheckpoints(t, true) })
}

func testHybridStagesRestoreCheckpoints(t *testing.T, sparse bool) {
	slow(t)
	dir := need.Engine(t)
	model := gguftest.Files(gguftest.Named("qwen35", 8))[0]
	stock := func(c *node.Config) { c.Engine = dir }
	head := cluster(t, model, 2, 2, inForm(t, sparse, model, stock))[0]
	body := request(strings.Repeat("a long prompt ", 40), 80, `,"grammar":"root ::= (\" a long prompt\" [xy]?)+"`)
	want := complete(t, cluster(t, model, 1, 0, stock)[0], body)
	sameChoices(t, complete(t, head, body), want)
	for _, source := range []string{"its slot", "the prefix cache"} {
		got := complete(t, head, body)
		if sameChoices(t, got, want); got.Usage.Details.Cached != (got.Usage.Prompt-16)/64*64 {
			t.Errorf("from %s: usage %+v", source, got.Usage)
		}
		head.Until("it speculates", func(s node.Status) bool {
			return slices.ContainsFunc(s.Models, func(m node.ModelStatus) bool {
				return m.Name == "big" && m.Speculation.Drafted > m.Speculation.Accepted
			})
		})
		unload(head)
	}
}

func modelFile(t *testing.T, name string, m gguftest.Model) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name+".gguf")
	if err := m.WriteFile(path); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestDraftModelIsRefusedBeforeAnyStageLoads(t *testing.T) {
	slow(t)
	other := gguftest.Llama()
	other.SPM = true
	c := nodetest.Config(t, t.TempDir())
	c.Secret, c.Engine, c.Threads, c.Stages, c.DraftModel = "the secret of the tests", "embedded", 1, 2, modelFile(t, "small", other)
	if err := os.WriteFile(c.Models[0], llama(), 0o600); err != nil {
		t.Fatal(err)
	}
	peer := start(t, func(*node.Config) {})
	c.Join = []string{peer.GossipAddr()}
	head, err := node.New(c)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- head.Run(t.Context()) }()
	t.Cleanup(func() { <-ended })
	peer.Until("the head refuses the draft model", func(node.Status) bool {
		return len(ended) > 0 || strings.Contains(fmt.Sprint(head.Ready()), "small cannot draft")
	})
	if _, err := os.Stat(filepath.Join(c.DataDir, "pipelines.json")); err == nil {
		t.Error("the stages were loaded")
	}
}
