package household

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/internal/sockets"
	"tandem/internal/sockets/memnet"
)

// UpstreamModel is the only model of an Upstream.
const UpstreamModel = "m"

// UpstreamSpec describes another inference server. A token has four bytes.
type UpstreamSpec struct {
	// VLLM makes it say so. It then continues an assistant message, and reports cached tokens.
	VLLM        bool
	PrefillRate float64       // tokens/s
	TokenTime   time.Duration // of decoding, however many requests run
	LoadTime    time.Duration // before the next request only
	Prompts     int           // how many of the latest ones its prefix cache keeps
	Failing     bool          // it answers every chat with 500
}

// Upstream is an OpenAI-compatible server on a host of its own. It prefills one prompt at a time, in
// the order of arrival.
type Upstream struct {
	URL string

	host    *memnet.Host
	server  *http.Server
	served  chan struct{}
	prefill chan struct{}

	mu       sync.Mutex
	spec     UpstreamSpec
	cached   []string // oldest first
	received []string
}

// StartUpstream starts a server, which ends with the house.
func (h *House) StartUpstream(spec UpstreamSpec) *Upstream {
	h.t.Helper()
	u := &Upstream{host: h.NewHost(), spec: spec, served: make(chan struct{}), prefill: make(chan struct{}, 1)}
	listener, err := sockets.Listen(u.host.NewProcess(), ":8000")
	if err != nil {
		h.t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/models", u.serveModels)
	mux.HandleFunc("POST /v1/chat/completions", u.serveChat)
	u.URL = "http://" + listener.Addr().String()
	u.server = &http.Server{Handler: mux}
	go func() {
		defer close(u.served)
		_ = u.server.Serve(listener) // until close
	}()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.upstreams = append(h.upstreams, u)
	return u
}

// Change alters the server for the requests that arrive from now on.
func (u *Upstream) Change(do func(*UpstreamSpec)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	do(&u.spec)
}

// SetUnplugged cuts or mends its cable.
func (u *Upstream) SetUnplugged(unplugged bool) {
	link := Gigabit
	link.Unplugged = unplugged
	u.host.SetLink(link)
}

// Received lists the prompts that it was sent, oldest first.
func (u *Upstream) Received() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.received)
}

// UpstreamWords is the response of any Upstream to a last user message, with one token for each word.
func UpstreamWords(question string, count int) []string {
	words := make([]string, count)
	hash := fnv.New32a()
	for i := range words {
		_, _ = hash.Write([]byte(question)) // it cannot fail
		words[i] = fmt.Sprintf("%03x ", hash.Sum32()%4096)
	}
	return words
}

func (u *Upstream) serveModels(w http.ResponseWriter, _ *http.Request) {
	u.mu.Lock()
	owner := map[bool]string{true: "vllm", false: "someone"}[u.spec.VLLM]
	u.mu.Unlock()
	fmt.Fprintf(w, `{"object":"list","data":[{"id":%q,"owned_by":%q}]}`, UpstreamModel, owner)
}

type upstreamChat struct {
	Messages  []struct{ Role, Content string }
	MaxTokens int  `json:"max_tokens"`
	Continue  bool `json:"continue_final_message"`
}

func (c upstreamChat) prompt() string {
	var b strings.Builder
	for _, m := range c.Messages {
		b.WriteString(m.Content)
	}
	return b.String()
}

// words are those that remain to be said.
func (c upstreamChat) words() []string {
	var question string
	var said int
	for _, m := range c.Messages {
		if m.Role == "user" {
			question = m.Content
		} else if c.Continue && m.Role == "assistant" {
			said = len(strings.Fields(m.Content))
		}
	}
	return UpstreamWords(question, said+cmp.Or(c.MaxTokens, 16))[said:]
}

func (u *Upstream) serveChat(w http.ResponseWriter, r *http.Request) {
	var chat upstreamChat
	if err := json.NewDecoder(r.Body).Decode(&chat); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	prompt := chat.prompt()
	spec := u.receive(prompt)
	if spec.Failing {
		http.Error(w, `{"error":{"message":"the engine has died"}}`, http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	u.prefill <- struct{}{}
	tokens, cached := len(prompt)/4, u.longestCached(prompt)/4
	if pass(r.Context(), spec.LoadTime+time.Duration(float64(tokens-cached)/spec.PrefillRate*float64(time.Second))) {
		u.keep(prompt)
	}
	<-u.prefill
	words := chat.words()
	for _, word := range words {
		fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{\"content\":%q}}]}\n\n", word)
		if http.NewResponseController(w).Flush() != nil || !pass(r.Context(), spec.TokenTime) {
			return
		}
	}
	usage := fmt.Sprintf(`"prompt_tokens":%d,"completion_tokens":%d`, tokens, len(words))
	if spec.VLLM {
		usage += fmt.Sprintf(`,"prompt_tokens_details":{"cached_tokens":%d}`, cached)
	}
	fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{},\"finish_reason\":\"length\"}],\"usage\":{%s}}\n\ndata: [DONE]\n\n", usage)
}

// receive returns the spec that applies to a new request.
func (u *Upstream) receive(prompt string) UpstreamSpec {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.received = append(u.received, prompt)
	spec := u.spec
	u.spec.LoadTime = 0
	return spec
}

// longestCached is in bytes.
func (u *Upstream) longestCached(prompt string) (longest int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, earlier := range u.cached {
		common := 0
		for common < min(len(prompt), len(earlier)) && prompt[common] == earlier[common] {
			common++
		}
		longest = max(longest, common)
	}
	return longest
}

func (u *Upstream) keep(prompt string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.cached = append(u.cached, prompt)
	u.cached = u.cached[max(0, len(u.cached)-u.spec.Prompts):]
}

// pass lets some time pass, and reports whether ctx has lasted that long.
func pass(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (u *Upstream) close() {
	_ = u.server.Close() // nothing is left to lose
	<-u.served
}
