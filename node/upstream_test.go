package node_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tandem/internal/household"
	"tandem/internal/sockets"
	"tandem/node"
	"tandem/node/nodetest"
)

// upstreamMock is a vLLM with the model "m", which says "one two three" or the rest of that.
type upstreamMock struct {
	*httptest.Server
	// breakAfter is shared by replicas: the next request loses its connection after so many words,
	// less one. 0: none does.
	breakAfter *atomic.Int32

	mu      sync.Mutex
	headers []http.Header
}

// startUpstream listens on the network, where nil is the operating system.
func startUpstream(t *testing.T, network sockets.Network, address string, breakAfter *atomic.Int32) *upstreamMock {
	m := &upstreamMock{breakAfter: breakAfter}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"object":"list","data":[{"id":"m","owned_by":"vllm","max_model_len":4096}]}`)
	})
	mux.HandleFunc("POST /v1/chat/completions", m.chat)
	listener, err := sockets.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	m.Server = &httptest.Server{Listener: listener, Config: &http.Server{Handler: mux}}
	m.Start()
	t.Cleanup(m.Close)
	return m
}

func startUpstreamIn(t *testing.T, h *household.House, breakAfter *atomic.Int32) *upstreamMock {
	return startUpstream(t, h.NewHost().NewProcess(), ":8000", breakAfter)
}

func (m *upstreamMock) chat(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Messages       []struct{ Content string }
		Continue       bool `json:"continue_final_message"`
		ResponseFormat any  `json:"response_format"`
	}
	_ = json.NewDecoder(r.Body).Decode(&body)
	m.mu.Lock()
	m.headers = append(m.headers, r.Header)
	m.mu.Unlock()
	words, said, breakAt := []string{"one", " two", " three"}, 0, -1
	if body.Continue {
		said = len(strings.Fields(body.Messages[len(body.Messages)-1].Content))
	}
	if body.ResponseFormat != nil {
		words = []string{"{", " ", "}"}
	}
	if m.breakAfter != nil {
		breakAt = int(m.breakAfter.Swap(0)) - 1
	}
	for i, word := range words[said:] {
		if _ = http.NewResponseController(w).Flush(); i == breakAt {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{\"content\":%q}}]}\n\n", word)
	}
	if _ = http.NewResponseController(w).Flush(); breakAt == len(words)-said {
		panic(http.ErrAbortHandler)
	}
	fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{},\"finish_reason\":\"stop\"}],\"usage\":{\"prompt_tokens\":%d,\"completion_tokens\":%d}}\n\n", 10+said, len(words)-said)
}

func untilUpstreams(n testNode, up ...bool) {
	n.Until("the upstreams are known", func(s node.Status) bool {
		var states []bool
		for _, u := range s.Upstreams {
			states = append(states, u.Up)
		}
		return slices.Equal(states, up)
	})
}

func chatWith(model, content, more string) string {
	return strings.Replace(chat(content, more), `"tiny"`, quote(model), 1)
}

func TestUpstreamsServeTheCluster(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var breakAfter atomic.Int32
		a, b := startUpstreamIn(t, h, &breakAfter), startUpstreamIn(t, h, &breakAfter)
		flags := fmt.Sprintf("--upstream a=%s --upstream b=%s/v1 --upstream-replica a=shared --upstream-replica b/m=shared", a.URL, b.URL)
		nodes := startMachines(h, tinySpec(h, says("native"), flags), tinySpec(h, says("native"), ""))
		owner, entry := nodes[0], nodes[1]
		untilUpstreams(entry, true, true)

		if _, list := entry.Get("/api/tags"); !strings.Contains(list, `"a/m:latest"`) || strings.Count(list, `"name":"shared:latest"`) != 1 {
			t.Errorf("models: %s", list)
		}
		for _, m := range entry.Status(t.Context()).(node.Status).Cluster.Members { // what the planner and older nodes go by
			if slices.Contains(m.Models, "a/m") || slices.Contains(m.Models, "shared") {
				t.Errorf("%s reports an upstream's model as a file: %v", m.Name, m.Models)
			}
		}
		for path, body := range map[string]string{
			"/v1/chat/completions": chatWith("a/m", "Count.", `,"tools":[{"type":"function","function":{"name":"f"}}]`), "/api/chat": chatWith("a/m", "Count.", `,"stream":false`),
			"/v1/messages": chatWith("a/m", "Count.", `,"max_tokens":9`), "/v1/responses": `{"model":"a/m","input":"Count."}`,
		} {
			if status, head, data := entry.Post(path, body); status != 200 || !strings.Contains(data, "one two three") || head.Get("X-Tandem-Node") != "a@n1" {
				t.Errorf("%s: %d, %v, %s", path, status, head, data)
			}
		}
		wantResponse(t, entry, "/v1/chat/completions", chatWith("m", "Count.", ""), 400, "a/m, b/m") // nothing is merged by name
		wantResponse(t, entry, "/v1/chat/completions", chatWith("a/none", "Count.", ""), 404, "upstream a has no model")
		wantResponse(t, entry, "/api/pull", `{"model":"a/m","stream":false}`, 400, "upstream server")
		wantResponse(t, entry, "/v1/chat/completions", chat("Count.", ""), 200, "native")

		for i := range 4 {
			text := strings.Repeat("an essay. ", 300)
			_, first := ask(t, entry, chatWith("shared", fmt.Sprint(i)+text, `,"max_tokens":3`), 200)
			_, next := ask(t, entry, chatWith("shared", fmt.Sprint(i)+text+" More.", `,"max_tokens":3`), 200)
			if reason := next.Get("X-Tandem-Reason"); next.Get("X-Tandem-Node") != first.Get("X-Tandem-Node") || !strings.Contains(reason, "(predicted)") {
				t.Errorf("after %s: %s", first.Get("X-Tandem-Node"), reason)
			}
		}

		for words := range int32(3) {
			breakAfter.Store(words + 1)
			if got, _ := ask(t, entry, chatWith("shared", "Count.", ""), 200); got.Choices[0].Message.Content != "one two three" || got.Usage.PromptTokens != 10 || got.Usage.CompletionTokens != 3 {
				t.Errorf("a break after %d words: %+v", words, got)
			}
		}
		breakAfter.Store(2)
		wantResponse(t, entry, "/v1/chat/completions", chatWith("shared", "Count.", `,"stream":true,"response_format":{"type":"json_object"}`), 200, `"code":"upstream_unreachable"`)
		if moved := `tandem_requests_moved_total 2`; !strings.Contains(metricsOf(entry), moved) || !strings.Contains(metricsOf(owner), `tandem_upstream_up{upstream="a"} 1`) {
			t.Errorf("the metrics lack %s, or the health of a", moved)
		}

		a.Close()
		wantResponse(t, entry, "/v1/chat/completions", chatWith("a/m", "Count.", ""), 503, "upstream a is unreachable")
		untilUpstreams(entry, false, true)
		if _, head := ask(t, entry, chatWith("shared", "Count.", ""), 200); head.Get("X-Tandem-Node") != "b@n1" {
			t.Errorf("%v", head)
		}
		owner.AtRest()
	})
}

func TestUpstreamLostAfterTheLastToken(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var breakAfter atomic.Int32
		server := startUpstreamIn(t, h, &breakAfter)
		nodes := startMachines(h, tinySpec(h, says("native"), "--upstream a="+server.URL), tinySpec(h, says("native"), ""))
		for _, entry := range nodes {
			untilUpstreams(entry, true)
			breakAfter.Store(4)
			got, _ := ask(t, entry, chatWith("a/m", "Count.", `,"max_tokens":3`), 200)
			if c := got.Choices[0]; c.Message.Content != "one two three" || c.FinishReason != "length" || got.Usage.CompletionTokens != 3 {
				t.Errorf("%+v", got)
			}
			breakAfter.Store(4)
			wantResponse(t, entry, "/v1/chat/completions", chatWith("a/m", "Count.", `,"max_tokens":4,"stream":true,"response_format":{"type":"json_object"}`), 200, `"code":"upstream_unreachable"`)
		}
	})
}

func metricsOf(n testNode) string {
	_, text := n.Get("/metrics")
	return text
}

func TestUpstreamAsReplicaOfOwnModel(t *testing.T) {
	t.Parallel()
	up := startUpstream(t, nil, "127.0.0.1:0", nil)
	n := nodetest.Start(t, says("native"), func(c *node.Config) {
		c.Upstreams, c.UpstreamReplicas = []string{"up=" + up.URL}, []string{"up=" + nodetest.Model}
	})
	untilUpstreams(n, true)
	n.Until("it lists its own model", func(s node.Status) bool {
		return len(s.Cluster.Members) == 1 && slices.Contains(s.Cluster.Members[0].Models, nodetest.Model)
	})
	long := chat(strings.Repeat("an essay. ", 600), "") // beyond the node's own context
	wantResponse(t, n, "/v1/chat/completions", long, 200, "one two three")
	up.Close()
	wantResponse(t, n, "/v1/chat/completions", chat("Count.", ""), 200, "native")
	wantResponse(t, n, "/v1/chat/completions", long, 400, "prompt is too long")
}

func TestUpstreamKeysAndLoops(t *testing.T) {
	t.Parallel()
	const clientKey, upstreamKey = "key-of-the-client", "key-of-the-upstream"
	var self atomic.Pointer[url.URL]
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if self.Load() == nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		httputil.NewSingleHostReverseProxy(self.Load()).ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	up, open := startUpstream(t, nil, "127.0.0.1:0", nil), startUpstream(t, nil, "127.0.0.1:0", nil)
	n := nodetest.Start(t, says("native"), func(c *node.Config) {
		c.Models, c.APIKeys = nil, []string{clientKey}
		c.Upstreams, c.UpstreamKeys = []string{"up=" + up.URL, "open=" + open.URL, "loop=" + proxy.URL}, []string{"up=" + upstreamKey}
	})
	address, _ := url.Parse(n.URL)
	self.Store(address)

	for _, body := range []string{`{"messages":[{"role":"user","content":"Count."}]}`, chatWith("open/m", "Count.", "")} {
		if status, data := n.PostAs(clientKey, "/v1/chat/completions", body); status != 200 || !strings.Contains(data, "one two three") {
			t.Fatalf("%d, %s", status, data)
		}
	}
	if status, _ := n.PostAs("", "/v1/chat/completions", chatWith("up/m", "Count.", "")); status != 401 {
		t.Errorf("without a key: %d", status)
	}
	for m, want := range map[*upstreamMock]string{up: "Bearer " + upstreamKey, open: ""} {
		m.mu.Lock()
		if len(m.headers) != 1 || m.headers[0].Get("Authorization") != want || strings.Contains(fmt.Sprint(m.headers), clientKey) {
			t.Errorf("headers: %v", m.headers)
		}
		m.mu.Unlock()
	}
	if status, data := n.PostAs(clientKey, "/v1/chat/completions", chatWith("loop/up/m", "Count.", "")); status != 503 || !strings.Contains(data, "leads back into this cluster") {
		t.Errorf("a loop: %d, %s", status, data)
	}
	s := n.Status(t.Context()).(node.Status)
	if shown, _ := json.Marshal(s); strings.Contains(string(shown), upstreamKey) || len(s.Models) > 0 || !s.Node.Ready {
		t.Errorf("status: %s", shown)
	}

	// Another cluster may use this one's own models, but none of its upstreams.
	other := nodetest.Start(t, says("other"), func(c *node.Config) {
		c.Upstreams, c.UpstreamKeys = []string{"home=" + n.URL}, []string{"home=" + clientKey}
	})
	untilUpstreams(other, true)
	wantResponse(t, other, "/v1/chat/completions", chatWith("home/up/m", "Count.", ""), 404, "upstream home has no model")
}

func TestRequestForAnUpstreamWakesItsNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		up := startUpstreamIn(t, h, nil)
		entry := h.Start(tinySpec(h, says("native"), ""))
		gpu := h.Start(household.Spec{Name: "gpu", Flags: "--sleep-after 10s --upstream up=" + up.URL})
		untilAsleep(gpu, entry)
		wantResponse(t, entry, "/api/show", `{"model":"up/m"}`, 200, "completion")
		if _, wakes := untilAsleep(gpu, entry); wakes != 0 {
			t.Errorf("showing the model woke the node %d times", wakes)
		}
		wantResponse(t, entry, "/v1/chat/completions", chatWith("up/m", "Count.", ""), 200, "one two three")
		if _, wakes := untilAsleep(gpu, entry); wakes == 0 {
			t.Error("the node was not woken")
		}
	})
}
