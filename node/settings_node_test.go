package node_test

// The scenarios of settings_test.go that run one node in virtual time.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// frugal turns off what takes most of a node's CPU time, for scenarios that do not depend on it.
const frugal = " --self-bench off --kv-disk 0"

// observe runs a scenario in virtual time.
func observe(t *testing.T, run func(t *testing.T, h *household.House) facts) (seen facts) {
	t.Helper()
	household.RunAlways(t, func(t *testing.T, h *household.House) { seen = run(t, h) })
	return seen
}

// elapse lets virtual time pass, and the nodes finish what is then due.
func elapse(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// promptOf is a completion request of about so many tokens, which begins with its topic.
func promptOf(model string, topic, tokens, maxTokens int) string {
	prompt := fmt.Sprintf("%03d", topic) + strings.Repeat("x", tokens-3)
	return fmt.Sprintf(`{"model":%q,"prompt":%q,"max_tokens":%d,"ignore_eos":true,"temperature":0}`, model, prompt, maxTokens)
}

func statusOfPost(m *household.Machine, path, body string) int {
	status, _, _ := m.Post(path, body)
	return status
}

// mustComplete returns the headers of a successful completion.
func mustComplete(t *testing.T, m *household.Machine, body string) http.Header {
	t.Helper()
	status, header, data := m.Post("/v1/completions", body)
	if status != http.StatusOK {
		t.Errorf("%d %s", status, data)
	}
	return header
}

// stepCounter is a fake engine that counts its steps.
func stepCounter(o enginetest.Options) (enginetest.Options, *atomic.Int64) {
	steps := new(atomic.Int64)
	o.FailDecode = func(int, *engine.Batch) error {
		steps.Add(1)
		return nil
	}
	return o, steps
}

func otherModel(h *household.House) string {
	m := gguftest.Llama()
	m.Layers++
	return h.WriteModel("other", m.Bytes())
}

func loadScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		fake, steps := stepCounter(enginetest.Options{})
		flags := c.resolve("$OTHER", otherModel(h)).flags("--kv-disk 0 --model " + h.Tiny)
		m := h.Add(household.Spec{Flags: flags, GPU: 8 << 30, Engine: fake})
		m.Start()
		elapse(4 * time.Second)
		const warmUpSteps = 5
		seen := facts{"computes unasked": steps.Load() > warmUpSteps}
		seen["long prompt"] = statusOfPost(m, "/v1/completions", fmt.Sprintf(`{"prompt":%q,"max_tokens":1}`, strings.Repeat("x", 100)))
		var files []string
		for i, load := range m.Loads() {
			o := load.Options
			files = append(files, strings.TrimSuffix(filepath.Base(o.Path), ".gguf"))
			if i == 0 {
				seen["sequences"], seen["batch"], seen["kv type"] = o.Sequences, o.Batch, o.KVType
				seen["on the GPU"], seen["split mode"], seen["threads"] = o.GPULayers != 0, o.SplitMode, o.Threads
			}
		}
		seen["files"] = strings.Join(files, ",")
		return seen
	})
}

func residencyScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Start(household.Spec{Flags: c.flags("--model " + h.Tiny + " --model " + otherModel(h) + frugal)})
		mustComplete(t, m, promptOf(nodetest.Model, 0, 10, 1))
		mustComplete(t, m, promptOf("other", 0, 10, 1))
		atOnce := len(layoutStatus(m.Node).Models)
		elapse(10 * time.Second)
		return facts{"loaded at once": atOnce, "loaded later": len(layoutStatus(m.Node).Models)}
	})
}

func generationScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		const tokens = 200
		fake, steps := stepCounter(says(strings.Repeat("count += 1; ", tokens)))
		m := h.Start(household.Spec{Flags: c.flags("--parallel 1 --model " + h.Tiny + frugal), Engine: fake})
		mustComplete(t, m, promptOf(nodetest.Model, 0, 10, tokens))
		seen := facts{"fewer steps than tokens": steps.Load() < tokens}
		statuses := make([]string, 3)
		var clients sync.WaitGroup
		for i := range statuses {
			clients.Go(func() {
				statuses[i] = fmt.Sprint(statusOfPost(m, "/v1/completions", promptOf(nodetest.Model, i, 10, 20)))
			})
			elapse(10 * time.Millisecond)
		}
		clients.Wait()
		seen["statuses"] = strings.Join(statuses, ",")
		return seen
	})
}

func nextTurnScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Start(household.Spec{Flags: c.flags("--ctx 4096 --model " + h.Tiny + frugal), Engine: agentModel(false)})
		m.Chat("", nodetest.ToolLoop().Body(nodetest.Model, ""))
		elapse(5 * time.Second)
		return facts{"history was prefilled": askFollowUp(m.Node, "", finalAnswer).Prefilled <= followUpMost}
	})
}

// prefixCacheScenario sends a prompt again after another one has taken the only slot.
func prefixCacheScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Start(household.Spec{Flags: c.flags("--parallel 1 --self-bench off --model " + h.Tiny)})
		onDisk := func(body string) bool {
			mustComplete(t, m, body)
			elapse(5 * time.Second)
			return layoutStatus(m.Node).KV.Disk.Blocks > 0
		}
		seen := facts{"on disk at once": onDisk(promptOf(nodetest.Model, 0, 310, 1))}
		mustComplete(t, m, promptOf(nodetest.Model, 1, 10, 1))
		seen["on disk after reuse"] = onDisk(promptOf(nodetest.Model, 0, 310, 1))
		seen["restored"], seen["checks"] = layoutStatus(m.Node).KV.TokensSpared, m.Metric("tandem_kv_checks_total")
		return seen
	})
}

// logBuffer collects the log of a node.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func identityScenario(t *testing.T, c change) facts {
	dir := t.TempDir()
	return observe(t, func(t *testing.T, h *household.House) facts {
		var log logBuffer
		m := h.Start(household.Spec{Flags: c.resolve("$DIR", dir).flags("--model " + h.Tiny + frugal), Configure: func(c *node.Config) { c.LogOutput = &log }})
		header := mustComplete(t, m, promptOf(nodetest.Model, 0, 10, 1))
		elapse(time.Second)
		first, _, _ := strings.Cut(log.String(), "\n")
		return facts{"answered by": header.Get("X-Tandem-Node"), "id is in $DIR": fileExists(filepath.Join(dir, "node-id")),
			"blobs are in $DIR": fileExists(filepath.Join(dir, "blobs")),
			"log is JSON":       json.Valid([]byte(first)), "logs at level info": strings.Contains(log.String(), "INFO")}
	})
}

func addressOf(m *household.Machine) string {
	return netip.MustParseAddrPort(strings.TrimPrefix(m.URL, "http://")).Addr().String()
}

func accessScenario(t *testing.T, c change) facts { return observeAccess(t, c, "") }

func keyedAccessScenario(t *testing.T, c change) facts {
	return observeAccess(t, c, " --api-key a-long-key")
}

func observeAccess(t *testing.T, c change, base string) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Add(household.Spec{})
		m.Spec.Flags = c.resolve("$HOST", addressOf(m)).flags("--model " + h.Tiny + frugal + base)
		m.Start()
		m.AwaitReady()
		list := func(port, host, origin string) int {
			r, err := http.NewRequest(http.MethodGet, "http://"+net.JoinHostPort(addressOf(m), port)+"/v1/models", nil)
			if err != nil {
				t.Fatal(err)
			}
			if r.Host = host; origin != "" {
				r.Header.Set("Origin", origin)
			}
			response, err := m.Client.Do(r)
			if err != nil {
				return 0
			}
			defer response.Body.Close()
			return response.StatusCode
		}
		open := slices.DeleteFunc([]string{"8080", "9494"}, func(port string) bool { return list(port, "", "") == 0 })
		return facts{"open ports": strings.Join(open, ","), "without a key": list("9494", "", ""),
			"by another name": list("9494", "llm.example", ""), "from another page": list("9494", "", "https://chat.example")}
	})
}

func upstreamScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		listener, err := sockets.Listen(h.NewHost().NewProcess(), ":8000")
		if err != nil {
			t.Fatal(err)
		}
		mock, mux := &upstreamMock{}, http.NewServeMux()
		mux.HandleFunc("POST /v1/chat/completions", mock.chat)
		mux.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
		})
		server := &http.Server{Handler: mux}
		go func() { _ = server.Serve(listener) }() // until Close
		defer server.Close()

		url := "http://" + listener.Addr().String()
		flags := "--upstream first=" + url + " " + c.resolve("$URL", url).flags("--model "+h.Tiny+frugal)
		m, seen := h.Start(household.Spec{Flags: flags}), facts{}
		for _, model := range []string{"first/m", "second/m", "alias"} {
			seen[model] = statusOfPost(m, "/v1/chat/completions", nodetest.Conversation{}.Add("user", "Hello.").Body(model, ""))
		}
		mock.mu.Lock()
		defer mock.mu.Unlock()
		if len(mock.headers) > 0 {
			seen["authorization"] = mock.headers[0].Get("Authorization")
		}
		return seen
	})
}

func sleepScenario(t *testing.T, c change) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		m := h.Start(household.Spec{Flags: c.flags("--model " + h.Tiny + frugal)})
		elapse(15 * time.Second)
		return facts{"asleep": m.Asleep()}
	})
}
