package telemetry

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/media"
)

// session is a system prompt, two tools and messages of 300 bytes.
func session(messages int) *contract.Request {
	r := &contract.Request{Tools: []chat.Tool{{Name: "look", Parameters: []byte(`{"type":"object","title":"A"}`)}, {Name: "read"}}, Messages: []chat.Message{{Role: "system", Content: "Be brief."}}}
	for i := range messages {
		r.Messages = append(r.Messages, chat.Message{Role: []string{"user", "assistant"}[i%2], Content: strings.Repeat(fmt.Sprintf("%4d ", i), 60)})
	}
	return r
}

func renderBytes(r *contract.Request) (tokens []engine.Token) {
	for _, b := range fmt.Append(nil, r.TemplateArgs, r.Tools, r.Messages) {
		tokens = append(tokens, engine.Token(b))
	}
	return tokens
}

// explainAfter sends two requests to a perfect prefix cache.
func explainAfter(m *Misses, first, second *contract.Request) string {
	a, b := renderBytes(first), renderBytes(second)
	cached := 0
	for first.Tenant == second.Tenant && cached < min(len(a), len(b)) && a[cached] == b[cached] {
		cached++
	}
	m.Explain(first, "m", a, 0)
	return m.Explain(second, "m", b, cached)
}

func TestMissesAreExplained(t *testing.T) {
	for name, c := range map[string]struct {
		change func(r *contract.Request)
		want   string
	}{
		"a further tool":    {func(r *contract.Request) { r.Tools = append(r.Tools, chat.Tool{Name: "find"}) }, "in the tools;"},
		"another order":     {func(r *contract.Request) { slices.Reverse(r.Tools) }, "in the order of the tools or of their keys;"},
		"reordered keys":    {func(r *contract.Request) { r.Tools[0].Parameters = []byte(`{"title":"A","type":"object"}`) }, "in the order of the tools"},
		"another schema":    {func(r *contract.Request) { r.Tools[0].Parameters = []byte(`{"title":"B","type":"object"}`) }, "in the tools;"},
		"a date":            {func(r *contract.Request) { r.Messages[0].Content += " It is Monday." }, "in the system prompt;"},
		"both":              {func(r *contract.Request) { r.Tools, r.Messages[0].Content = nil, "" }, "in the tools and the system prompt;"},
		"dropped turns":     {func(r *contract.Request) { r.Messages = slices.Delete(r.Messages, 1, 5) }, "in message 2 (user);"},
		"another effort":    {func(r *contract.Request) { r.TemplateArgs = map[string]any{"reasoning_effort": "low"} }, "in the reasoning or template options;"},
		"changed reasoning": {func(r *contract.Request) { r.Messages[2].Reasoning = "Hm." }, "how the template renders"},
		"a further turn":    {func(*contract.Request) {}, ""},
		"an earlier turn":   {func(r *contract.Request) { r.Messages = r.Messages[:4] }, ""},
		"another question": {func(r *contract.Request) {
			r.Messages = r.Messages[:8]
			r.Messages[7].Content = strings.Repeat("?", 500)
		}, ""},
		"a new conversation": {func(r *contract.Request) {
			r.Messages = []chat.Message{{Role: "user", Content: strings.Repeat("?", 500)}}
		}, ""},
		"another tenant": {func(r *contract.Request) { r.Tenant, r.Tools = "other", nil }, ""},
	} {
		second := session(9)
		c.change(second)
		if got := explainAfter(NewMisses(64), session(7), second); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestEvictionIsNoDivergence(t *testing.T) {
	m := NewMisses(64)
	m.Explain(session(7), "m", renderBytes(session(7)), 0)
	if got := m.Explain(session(9), "m", renderBytes(session(9)), 0); got != "" {
		t.Error(got)
	}
}

// Markers are random, so an image counts by its digest.
func TestAnUnchangedImageIsNotBlamed(t *testing.T) {
	m := NewMisses(64)
	var outlines []*outline
	for i, digest := range []byte{1, 1, 2} {
		r, marker := session(1), fmt.Sprint(contract.ImageMarkerPrefix, i)
		r.Messages[1].Content, r.Images = marker, []contract.Image{{Marker: marker, Image: &media.Image{Digest: [32]byte{digest}}}}
		o, _ := m.outline(r, "m", nil)
		outlines = append(outlines, o)
	}
	if outlines[0].sharedPrefix(outlines[1]) != 1 || outlines[0].sharedPrefix(outlines[2]) != 0 {
		t.Error("want equal hashes for equal images only")
	}
}

func TestRandomEditsAreLocated(t *testing.T) {
	m := NewMisses(64)
	for seed := range uint64(2 * outlinesKept) {
		rng := rand.New(rand.NewPCG(seed, 0))
		n := 2 + rng.IntN(12)
		first, second, at := session(n), session(n+1+rng.IntN(3)), 1+rng.IntN(n)
		first.Tenant, second.Tenant = fmt.Sprint(seed), fmt.Sprint(seed)
		second.Messages[at].Content = "edited"
		if got, want := explainAfter(m, first, second), fmt.Sprintf("in message %d (%s);", at+1, second.Messages[at].Role); !strings.Contains(got, want) {
			t.Fatalf("seed %d: %q, want %q", seed, got, want)
		}
	}
	if len(m.outlines) != outlinesKept {
		t.Errorf("%d outlines are kept", len(m.outlines))
	}
}
