package node_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/scheduler/sim"
)

const (
	historyOwner, historyLaptop = "the-key-of-the-owner", "the-key-of-the-laptop"
	historyKeys                 = " --api-key owner=" + historyOwner + " --api-key laptop=" + historyLaptop + " "
)

// clientSums is what clients have read in the usage of their responses.
type clientSums struct{ requests, prompt, cached, completion int64 }

// historyClient sums its responses by key, and times them.
type historyClient struct {
	t      *testing.T
	byKey  map[string]clientSums
	waited time.Duration
	// salted gives each prompt a beginning of its own, so that no cache can help.
	salted bool
	asked  int
}

func newHistoryClient(t *testing.T, salted bool) *historyClient {
	return &historyClient{t: t, byKey: map[string]clientSums{}, salted: salted}
}

func (c *historyClient) post(m *household.Machine, key, path, body string) {
	c.t.Helper()
	began := time.Now()
	status, data := m.PostAs(key, path, body)
	c.waited += time.Since(began)
	var r struct {
		Usage struct {
			Prompt     int64 `json:"prompt_tokens"`
			Completion int64 `json:"completion_tokens"`
			Details    struct {
				Cached int64 `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
	}
	if err := json.Unmarshal([]byte(data), &r); err != nil || status != 200 {
		c.t.Fatalf("%d %.300s", status, data)
	}
	for _, name := range []string{strings.TrimPrefix(key, "the-key-of-the-"), "all"} {
		s := c.byKey[name]
		c.byKey[name] = clientSums{s.requests + 1, s.prompt + r.Usage.Prompt, s.cached + r.Usage.Details.Cached, s.completion + r.Usage.Completion}
	}
	time.Sleep(20 * time.Second)
}

// ask sends a question about a document of 1,500 tokens.
func (c *historyClient) ask(m *household.Machine, key, document string) {
	c.t.Helper()
	c.asked++
	salt := '-'
	if c.salted {
		salt = 'A' + rune(c.asked)
	}
	prompt := fmt.Sprintf("%c%s Question %02d?", salt, strings.Repeat(document, 1500/len(document)), c.asked)
	c.post(m, key, "/v1/completions", fmt.Sprintf(`{"model":"tiny","prompt":%q,"max_tokens":8,"ignore_eos":true}`, prompt))
}

func getAsOwner(t *testing.T, m *household.Machine, path string) []byte {
	t.Helper()
	req, err := http.NewRequest(http.MethodGet, m.URL+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+historyOwner)
	resp, err := m.Client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("%s: %s %s %v", path, resp.Status, data, err)
	}
	return data
}

func usageOf(t *testing.T, m *household.Machine, period string) (r node.UsageReport) {
	t.Helper()
	if err := json.Unmarshal(getAsOwner(t, m, "/admin/usage?period="+period), &r); err != nil {
		t.Fatal(err)
	}
	return r
}

func (c *historyClient) checkTotals(r node.UsageReport) {
	c.t.Helper()
	r.Total.Name = "all"
	got := map[string]clientSums{}
	for _, g := range append(r.Keys, r.Total) {
		got[g.Name] = clientSums{g.Requests, g.PromptTokens, g.CachedTokens, g.CompletionTokens}
	}
	if fmt.Sprint(got) != fmt.Sprint(c.byKey) || len(r.Notes) > 0 {
		c.t.Errorf("the history has %v, and the clients %v; notes: %q", got, c.byKey, r.Notes)
	}
}

func checkSaving(t *testing.T, estimate float64, measured time.Duration) {
	t.Helper()
	t.Logf("saved: estimated %.2f s, measured %.2f s", estimate, measured.Seconds())
	if measured < time.Second || math.Abs(estimate/measured.Seconds()-1) > 0.25 {
		t.Error("the estimate is not within 25 % of the measurement")
	}
}

// scriptedDay has hits in a slot, in RAM, on disk and on a peer, embeddings, and two restarts.
func scriptedDay(h *household.House, c *historyClient) (desk, attic *household.Machine) {
	o, flags := enginetest.Options{StepTime: 10 * time.Millisecond, TokenTime: 2 * time.Millisecond}, historyKeys+"--parallel 1 --disagg never"
	desk = startNamed(h, "desk", tinySpec(h, o, flags))
	attic = startNamed(h, "attic", tinySpec(h, o, flags+modelFlag(c.t, h, "notes", gguftest.Qwen3().Embedder())))
	h.Settle()
	drain := func(m *household.Machine, on bool) {
		if status, data := m.PostAs(historyOwner, "/admin/cluster/drain", fmt.Sprintf(`{"on":%v}`, on)); status != 200 {
			c.t.Fatalf("%d %s", status, data)
		}
		time.Sleep(3 * time.Second)
	}
	drain(attic, true)
	for _, document := range []string{"jam ", "jam ", "bikes ", "jam ", "bikes "} {
		c.ask(desk, historyLaptop, document)
	}
	drain(attic, false)
	drain(desk, true)
	c.ask(desk, historyLaptop, "jam ")
	c.ask(attic, historyOwner, "taxes ")
	drain(desk, false)
	c.post(desk, historyOwner, "/v1/embeddings", `{"model":"notes","input":["a spare key","a ladder"]}`)

	desk.Shutdown()
	c.checkTotals(usageOf(c.t, attic, "day")) // from the copy that desk has left
	attic.Shutdown()
	time.Sleep(9 * time.Hour)
	desk.Start()
	attic.Start()
	h.Settle()
	c.ask(desk, historyLaptop, "bikes ")
	c.ask(attic, historyOwner, "taxes ")
	time.Sleep(time.Minute)
	attic.Kill()
	attic.Start()
	h.Settle()
	return desk, attic
}

func TestHistoryOfADay(t *testing.T) {
	var withoutCache time.Duration
	household.Run(t, func(t *testing.T, h *household.House) {
		c := newHistoryClient(t, true)
		desk, _ := scriptedDay(h, c)
		if withoutCache = c.waited; usageOf(t, desk, "day").Total.CachedTokens > 20 {
			t.Errorf("salted prompts hit the cache: %v", c.byKey)
		}
	})
	household.Run(t, func(t *testing.T, h *household.House) {
		c := newHistoryClient(t, false)
		desk, attic := scriptedDay(h, c)
		c.checkTotals(usageOf(t, attic, "month"))
		day := usageOf(t, desk, "day")
		c.checkTotals(day)
		checkSaving(t, day.Total.SavedSeconds, withoutCache-c.waited)
		if saved := day.Total.Saved; saved.PeerTokens < 1400 || saved.PeerSeconds <= 0 || saved.CacheSeconds < saved.PeerSeconds {
			t.Errorf("most hits were local, and one was on a peer: %+v", saved)
		}
		if len(day.Nodes) != 2 || day.Nodes[1].Name != "attic" || day.Nodes[1].Requests < 3 || len(day.Models) != 2 || day.Advice != nil {
			t.Errorf("report: %+v", day)
		}
		if speed := day.Nodes[0].DecodeRate; math.Abs(speed*0.012-1) > 0.1 {
			t.Errorf("%.1f tokens/s while working, at 12 ms a token", speed)
		}
		if hour := usageOf(t, desk, "hour"); hour.Total.Requests != 2 {
			t.Errorf("%d requests in the last hour, want 2", hour.Total.Requests)
		}
		if chart := getAsOwner(t, attic, "/admin/history"); !bytes.Contains(chart, []byte(`"requests":1`)) {
			t.Errorf("the chart of the last hour was lost: %s", chart)
		}

		const log = "/admin/usage/requests?period=day"
		trace := slices.Concat(getAsOwner(t, desk, log), getAsOwner(t, desk, "/admin/nodes/"+attic.ID()+log))
		arrivals, _, err := sim.Read(bytes.NewReader(trace), "")
		if err != nil || len(arrivals) != 9 || arrivals[8].At < 9*time.Hour || arrivals[7].Blocks[20] != arrivals[2].Blocks[20] {
			t.Errorf("the trace has %d requests: %v\n%s", len(arrivals), err, trace)
		}
		files, _ := filepath.Glob(filepath.Join(desk.DataDir(), "history", "*.json*"))
		for _, file := range files {
			if data, err := os.ReadFile(file); err != nil || bytes.Contains(data, []byte("Question")) || bytes.Contains(data, []byte(historyLaptop)) {
				t.Errorf("%s has a prompt or a key: %v", file, err)
			}
		}
		if len(files) != 4 { // habits, recent requests, the trace and totals
			t.Errorf("files: %q", files)
		}
	})
}

func TestHistoryCreditsRemotePrefill(t *testing.T) {
	waited := map[string]time.Duration{}
	for _, disagg := range []string{"never", "always"} {
		household.RunAlways(t, func(t *testing.T, h *household.House) {
			flags := historyKeys + "--disagg " + disagg
			desk := startNamed(h, "desk", tinySpec(h, enginetest.Options{StepTime: time.Millisecond, TokenTime: 4 * time.Millisecond}, flags+" --role decode"))
			startNamed(h, "attic", tinySpec(h, enginetest.Options{StepTime: time.Millisecond, TokenTime: time.Millisecond}, flags+" --role prefill"))
			h.Settle()
			time.Sleep(2 * time.Minute) // for the self-benchmarks
			c := newHistoryClient(t, true)
			for range 5 {
				c.ask(desk, historyOwner, "jam ")
			}
			waited[disagg] = c.waited
			r := usageOf(t, desk, "hour")
			if c.checkTotals(r); disagg == "never" {
				if len(r.Advice) != 1 || !strings.HasPrefix(r.Advice[0], "attic served no tokens: its role is prefill") {
					t.Errorf("advice: %q", r.Advice)
				}
				return
			}
			if attic := r.Nodes[0]; attic.Name != "attic" || attic.Share < 0.9 || attic.Requests != 0 || r.Advice != nil {
				t.Errorf("report: %+v", r)
			}
			checkSaving(t, r.Nodes[0].Saved.RemoteSeconds, waited["never"]-waited["always"])
		})
	}
}

func TestHistoryOfASleepingNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := startNamed(h, "hub", tinySpec(h, enginetest.Options{}, historyKeys))
		gpu := h.Start(household.Spec{Name: "gpu", Flags: historyKeys + modelFlag(t, h, "notes", gguftest.Qwen3().Embedder()) + "--sleep-after 30s"})
		h.Settle()
		c := newHistoryClient(t, false)
		c.ask(gpu, historyOwner, "jam ")
		var slept time.Duration
		for range 2 {
			untilAsleep(gpu, hub)
			time.Sleep(time.Minute)
			slept += time.Minute
			r := usageOf(t, hub, "hour")
			if c.checkTotals(r); math.Abs(r.Total.AsleepSeconds-slept.Seconds()) > 10 || !gpu.Asleep() {
				t.Errorf("asleep for %.0f s, want %v", r.Total.AsleepSeconds, slept)
			}
			c.post(hub, historyOwner, "/v1/embeddings", `{"model":"notes","input":"a spare key"}`)
		}
		var recent node.RecentRequests
		if err := json.Unmarshal(getAsOwner(t, hub, "/admin/requests?limit=1"), &recent); err != nil || recent.Requests[0].Node != "gpu" {
			t.Errorf("the record of an embedding does not name its node: %v %+v", err, recent.Requests[0])
		}
	})
}
