package enginepath

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

var (
	planFile    = flag.String("plan", "", "the workers and requests, as JSON; without it, a small example is checked")
	answersFile = flag.String("answers", "", "where to write the result of each request")
)

const (
	// kvBytes is the fake's KV per token. Links carry it as much more slowly as the real KV is larger.
	kvBytes     = 512
	contextSize = 33792
	peerPort    = 9496
	probeBytes  = 8 << 20 // with which a node measures a real link
)

type plan struct {
	Workers     []worker  `json:"workers"`
	Slots       int       `json:"slots"`
	CacheTokens int       `json:"cache_tokens"`
	KVBytes     float64   `json:"kv_bytes"` // per token, of the real model
	Layers      int       `json:"layers"`   // of the real model; 0: no prefill is shared
	Width       float64   `json:"width"`    // of the real model's activations
	Gigabits    float64   `json:"gigabits"`
	Preset      string    `json:"preset"`
	Flags       string    `json:"flags"`
	BlockTokens int       `json:"block_tokens"`
	Requests    []request `json:"requests"`
}

type worker struct {
	PrefillRate float64 `json:"prefill_rate"` // tokens/s
	StepMs      float64 `json:"step_ms"`      // of decoding, without any context
	ContextMs   float64 `json:"context_ms"`   // for each token of the decoding sequences
	slope       float64 // the share by which each earlier token slows the prefill of a token
}

type request struct {
	At           float64  `json:"at"`
	PromptTokens int      `json:"prompt_tokens"`
	OutputTokens int      `json:"output_tokens"`
	Blocks       []uint64 `json:"blocks"` // equal names are equal text
}

type answer struct {
	TTFT         float64 `json:"ttft"`
	ITLMs        float64 `json:"itl_ms"`
	PromptTokens int     `json:"prompt_tokens"`
	CachedTokens int     `json:"cached_tokens"`
	reason       string
	node, text   string
}

// batchTime adds a decode step to the prefill, as a mock worker does. A sequence with one token in
// the batch is taken to decode.
func (w worker) batchTime(b *engine.Batch) time.Duration {
	var ms float64
	decodes := false
	for i, seq := range b.Seq {
		alone := (i == 0 || b.Seq[i-1] != seq) && (i == b.Len()-1 || b.Seq[i+1] != seq)
		if alone {
			decodes = true
			ms += float64(b.Pos[i]) * w.ContextMs
		} else {
			ms += 1000 / w.PrefillRate * (1 + w.slope*float64(b.Pos[i]))
		}
	}
	if decodes {
		ms += w.StepMs
	}
	return time.Duration(ms * float64(time.Millisecond))
}

// start returns the node that takes all requests, once every node has measured itself.
func (p plan) start(t *testing.T, h *household.House) *household.Machine {
	file, err := gguftest.Model{Arch: "llama", Layers: 1, Embedding: 32, Heads: 4, KVHeads: 4, HeadDim: 8, FF: 32, Context: contextSize,
		Template: gguftest.ChatML, Type: gguf.Q8_0}.Writer().Bytes()
	if err != nil {
		t.Fatal(err)
	}
	// On a saturated TCP link, 0.6.0 waits with a mutex held, which stops virtual time.
	flags := fmt.Sprintf("--model %s --ctx %d --parallel %d --queue 1000 --kv-ram %dKiB --kv-disk 0 --kv-transport quic --speculate off %s",
		h.WriteModel("m", file), contextSize, p.Slots, p.CacheTokens*kvBytes>>10, p.Flags)
	link := household.Gigabit
	link.SidePort = peerPort // KV has connections of its own
	scale := kvBytes / p.KVBytes
	link.SideBitsPerSecond = p.Gigabits * 1e9 * scale
	scaleProbes := func(c *node.Config) { c.ProbeSize = int64(probeBytes * scale) }
	for _, w := range p.Workers {
		// Without a StepTime, the household would choose one.
		fake := enginetest.Options{StepTime: 1, BatchTime: w.batchTime, KVLayers: kvBytes / 32, Layers: p.Layers, CutWidth: int(p.Width * scale)}
		h.Start(household.Spec{Flags: flags, Link: link, Engine: fake, Configure: scaleProbes})
	}
	h.Settle()
	for _, m := range h.Machines() {
		m.Until("it has measured itself", func(s node.Status) bool { return len(s.Models) > 0 && s.Models[0].Rates.Measured != nil })
	}
	entry := h.Machines()[0]
	if status, _, body := entry.Post("/admin/cluster/settings", fmt.Sprintf(`{"name":"preset","value":%q}`, p.Preset)); status != http.StatusOK {
		t.Fatal(body)
	}
	time.Sleep(time.Minute) // for the second measurement of the links
	for _, m := range h.Machines() {
		checkLinks(t, m, link.SideBitsPerSecond/8)
	}
	return entry
}

// checkLinks guards against a node that takes the default rate of a real link for that of a scaled one.
func checkLinks(t *testing.T, m *household.Machine, rate float64) {
	for _, l := range m.Status(t.Context()).(node.Status).Cluster.Links {
		if !slices.ContainsFunc(l.KV, func(w node.BulkWay) bool { return w.Used && w.Goodput >= 0.8*rate && w.Goodput <= rate }) {
			t.Fatalf("%s has not measured a link of %.0f bytes/s: %+v", m.Spec.Name, rate, l)
		}
	}
}

// prompt has one token in each byte.
func (p plan) prompt(number int) string {
	r := p.Requests[number]
	var text []byte
	for _, name := range r.Blocks {
		text = append(text, letters(name, 0, p.BlockTokens)...)
	}
	return string(text) + letters(uint64(number), 1, r.PromptTokens-len(text))
}

func letters(seed, stream uint64, count int) string {
	rng := rand.New(rand.NewPCG(seed, stream))
	text := make([]byte, max(count, 0))
	for i := range text {
		text[i] = byte('a' + rng.IntN(26))
	}
	return string(text)
}

func ask(entry *household.Machine, prompt string, tokens int) (answer, error) {
	a, err := generate(entry, "/v1/completions", map[string]any{"model": "m", "prompt": prompt}, tokens)
	if err == nil && a.PromptTokens != len(prompt) {
		err = fmt.Errorf("the prompt has %d tokens, want %d", a.PromptTokens, len(prompt))
	}
	return a, err
}

// generate streams a completion or a chat response of exactly so many tokens. It adds to fields.
func generate(entry *household.Machine, route string, fields map[string]any, tokens int) (a answer, _ error) {
	maps.Copy(fields, map[string]any{"max_tokens": tokens, "ignore_eos": true, "temperature": 0,
		"stream": true, "stream_options": map[string]bool{"include_usage": true}})
	body, _ := json.Marshal(fields)
	sent := time.Now()
	response, err := entry.Client.Post(entry.URL+route, "application/json", bytes.NewReader(body))
	if err != nil {
		return a, err
	}
	defer response.Body.Close()
	var event struct {
		Choices []struct {
			Text  string
			Delta struct{ Content string }
		}
		Usage struct {
			Prompt     int `json:"prompt_tokens"`
			Completion int `json:"completion_tokens"`
			Details    struct {
				Cached int `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
	}
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		data, isData := bytes.CutPrefix(lines.Bytes(), []byte("data: "))
		event.Choices = nil
		if isData && json.Unmarshal(data, &event) == nil && len(event.Choices) > 0 {
			a.text += event.Choices[0].Text + event.Choices[0].Delta.Content
		}
		if a.TTFT == 0 && a.text != "" {
			a.TTFT = time.Since(sent).Seconds()
		}
	}
	if event.Usage.Completion != tokens || a.TTFT == 0 {
		return a, fmt.Errorf("status %d with the usage %+v, want a response of %d tokens", response.StatusCode, event.Usage, tokens)
	}
	a.ITLMs = 1000 * (time.Since(sent).Seconds() - a.TTFT) / float64(tokens-1)
	a.reason = response.Header.Get("X-Tandem-Reason") + response.Trailer.Get("X-Tandem-Reason")
	a.node = cmp.Or(response.Trailer.Get("X-Tandem-Node"), response.Header.Get("X-Tandem-Node"))
	a.PromptTokens, a.CachedTokens = event.Usage.Prompt, event.Usage.Details.Cached
	return a, nil
}

func (p plan) replay(t *testing.T) []answer {
	answers := make([]answer, len(p.Requests))
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		entry := p.start(t, h)
		began := time.Now()
		var asking sync.WaitGroup
		for i, r := range p.Requests {
			time.Sleep(time.Until(began.Add(time.Duration(r.At * float64(time.Second)))))
			asking.Go(func() {
				var err error
				if answers[i], err = ask(entry, p.prompt(i), r.OutputTokens); err != nil {
					t.Errorf("request %d: %v", i, err)
				}
				t.Logf("request %d: %+v", i, answers[i])
			})
		}
		asking.Wait()
	})
	return answers
}

func TestReplay(t *testing.T) {
	if *planFile == "" {
		checkExample(t)
		return
	}
	var p plan
	data, err := os.ReadFile(*planFile)
	if err == nil {
		err = json.Unmarshal(data, &p)
	}
	if err != nil {
		t.Fatal(err)
	}
	data, _ = json.Marshal(p.replay(t))
	if err := os.WriteFile(*answersFile, data, 0o644); err != nil {
		t.Fatal(err)
	}
}

// checkExample sends one prompt to two nodes in turn. Its KV of 512 MiB takes 0.43 s at 10 Gbit/s,
// and on slower links the second node prefills instead.
func checkExample(t *testing.T) {
	w := worker{PrefillRate: 2048, StepMs: 10}
	r := request{PromptTokens: 4097, OutputTokens: 4, Blocks: []uint64{1, 2, 3, 4, 5, 6, 7, 8}}
	again := r
	again.At = 10
	for gigabits, want := range map[float64][2]float64{10: {0.43, 0.7}, 1: {2, 2.2}, 0.1: {2, 2.2}} {
		p := plan{Workers: []worker{w, w}, Slots: 2, CacheTokens: 16384, KVBytes: 131072, Gigabits: gigabits, Preset: "round-robin",
			Flags: "--disagg never", BlockTokens: 512, Requests: []request{r, again}}
		a := p.replay(t)
		if a[0].TTFT < 2 || a[0].TTFT > 2.2 || a[1].TTFT < want[0] || a[1].TTFT > want[1] {
			t.Errorf("at %v Gbit/s, the second TTFT should be within %v s: %+v", gigabits, want, a)
		}
	}
}

// One node prefills a long prompt for the other, which is therefore free for a short one.
func TestTokensOnTheirWayAreNoQueue(t *testing.T) {
	w := worker{PrefillRate: 2048, StepMs: 10}
	p := plan{Workers: []worker{w, w}, Slots: 2, CacheTokens: 32768, KVBytes: 131072, Gigabits: 10, Preset: "cost", Flags: "--disagg always",
		Requests: []request{{PromptTokens: 16384, OutputTokens: 4}, {At: 1, PromptTokens: 100, OutputTokens: 4}}}
	a := p.replay(t)
	if !regexp.MustCompile(`estimated TTFT \d+ ms`).MatchString(a[1].reason) {
		t.Errorf("the short prompt should be expected within a second: %+v", a)
	}
}

func TestFourWorkersMeasureTheirLinks(t *testing.T) {
	p := plan{Workers: slices.Repeat([]worker{{PrefillRate: 2048, StepMs: 10}}, 4), Slots: 2, CacheTokens: 16384, KVBytes: 131072, Gigabits: 10, Preset: "cost"}
	household.Run(t, func(t *testing.T, h *household.House) { p.start(t, h) }) // which calls checkLinks
}
