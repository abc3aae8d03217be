package node_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/story"
)

// sendUntil sends a POST, or a GET without a body. A response that ctx cuts off is no error.
func sendUntil(ctx context.Context, t *testing.T, m *household.Machine, key, path, body string) (status int, id string, data []byte) {
	t.Helper()
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	req, err := http.NewRequestWithContext(ctx, method, m.URL+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+key)
	resp, err := m.Client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if data, err = io.ReadAll(resp.Body); err != nil && ctx.Err() == nil {
		t.Fatal(err)
	}
	return resp.StatusCode, resp.Header.Get("X-Tandem-Request-Id"), data
}

const storyKeys = " --planner off --api-key owner=" + historyOwner + " --api-key laptop:infer=" + historyLaptop

// storyOf streams a chat with an infer key, and gets its story as the web UI does.
func storyOf(ctx context.Context, t *testing.T, m *household.Machine, model, text string, tokens int) *story.Story {
	t.Helper()
	body := fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":%q}],"max_tokens":%d,"stream":true}`, model, text, tokens)
	_, id, _ := sendUntil(ctx, t, m, historyLaptop, "/v1/chat/completions", body)
	path := "/v1/requests/" + id + "/story"
	var s story.Story
	status, _, data := sendUntil(t.Context(), t, m, historyLaptop, path, "")
	if status != http.StatusOK || json.Unmarshal(data, &s) != nil {
		t.Fatalf("%d %s", status, data)
	}
	t.Logf("%s", data)
	if status, _, _ := sendUntil(t.Context(), t, m, historyOwner, path, ""); status != http.StatusNotFound {
		t.Errorf("another key got the status %d", status)
	}
	return &s
}

// The entry machine lacks the model, so all facts have to cross the wire.
func TestStoriesOfForwardedRequests(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		flags := storyKeys + " --disagg always --ctx 2048 --model " + h.Tiny
		entry := h.Start(household.Spec{Name: "entry", Flags: storyKeys})
		desk := h.Start(household.Spec{Name: "desk", Flags: "--role decode" + flags})
		attic := h.Start(household.Spec{Name: "attic", Flags: "--role prefill" + flags})
		h.Settle()
		time.Sleep(time.Minute) // they measure themselves
		ask := func(letter string, tokens int) *story.Story {
			return storyOf(t.Context(), t, entry, "tiny", strings.Repeat(letter, 1000), tokens)
		}
		s := ask("a", 4)
		if s.Reading != story.ReadRemote || s.Reader != "attic" || s.Cause != story.CauseSetting || s.Find(story.Waiting) != nil || s.Find(story.Receiving).Bytes == 0 {
			t.Error("wrong story of a remote prefill")
		}
		if s = ask("a", 4); s.Reading != story.ReadCached || s.Cause != story.CauseShort || s.Find(story.Cache).Source != story.Slot {
			t.Error("wrong story of a repeated prompt")
		}
		desk.Restart()
		h.Settle()
		if s = ask("a", 4); s.Reading != story.ReadCached || s.Find(story.Cache).Source != story.Disk {
			t.Error("wrong story after a restart")
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if s = storyOf(impatient, t, entry, "tiny", "Go on.", 500); !strings.Contains(s.Summary, "cancelled") || s.Writer != "desk" {
			t.Error("wrong story of a cancelled request")
		}
		attic.SetUnplugged(true)
		if s = ask("b", 4); s.Reader != "desk" || s.Cause != story.CauseTransferFailed || !s.Find(story.Receiving).Failed {
			t.Error("wrong story of a failed transfer")
		}
		attic.SetUnplugged(false)
		time.Sleep(time.Minute)
		time.AfterFunc(2*time.Second, func() { desk.SetUnplugged(true) })
		if s = ask("b", 300); s.Writer != "attic" || s.Find(story.Interrupted).Machine != "desk" || !strings.Contains(s.Summary, string(story.Unreachable)) {
			t.Error("wrong story of a failover")
		}
	})
}

func TestStoriesOfUpstreams(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := household.UpstreamSpec{VLLM: true, PrefillRate: 1000, TokenTime: 20 * time.Millisecond}
		a, b := h.StartUpstream(spec), h.StartUpstream(spec)
		desk := h.Start(household.Spec{Name: "desk", Flags: fmt.Sprintf("--upstream a=%s --upstream b=%s --upstream-replica a=m --upstream-replica b=m", a.URL, b.URL) + storyKeys})
		untilUpstreams(desk, true, true)
		time.AfterFunc(time.Second, func() {
			a.SetUnplugged(len(a.Received()) > 0)
			b.SetUnplugged(len(b.Received()) > 0)
		})
		s := storyOf(t.Context(), t, desk, "m", "Go on.", 200)
		if s.Reading != story.ReadUpstream || s.Find(story.Interrupted).Machine != s.Reader || s.Writer == s.Reader || len(s.Machines) != 3 {
			t.Error("wrong story of a failover between upstreams")
		}
		if s = storyOf(t.Context(), t, desk, "absent", "Hello.", 1); s.Reading != "" || !strings.Contains(s.Summary, `has no model "absent"`) {
			t.Error("wrong story of a refusal")
		}
	})
}
