package clusterbench

import (
	"bytes"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"tandem/internal/trial"
)

// Where both times grow linearly, the break-even is where the lines cross.
func TestCrossingOfLines(t *testing.T) {
	const seed = 52
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 1000 {
		zero, slope := 1+rng.Float64()*10_000, rng.NormFloat64()
		var gains []gain
		for _, tokens := range []int{500, 2000, 8000} {
			gains = append(gains, gain{tokens, slope * (float64(tokens) - zero)})
		}
		want, wantTokens := "never", 0.0
		switch within := zero > 500 && zero < 8000; {
		case within && slope > 0:
			want, wantTokens = "above", zero
		case within:
			want, wantTokens = "below", zero
		case gains[0].seconds > 0:
			want = "always"
		}
		if got, tokens := crossing(gains); got != want || math.Abs(float64(tokens)-wantTokens) > 1 {
			t.Fatalf("seed %d: %v: %s %d, want %s %.0f", seed, gains, got, tokens, want, wantTokens)
		}
	}
}

func TestAFallbackIsNoMeasurement(t *testing.T) {
	request := trial.Request{Prompt: make([]int32, 500), Transport: "rdma"}
	for _, c := range []struct {
		source string
		cached int
		kv     trial.KV
		want   string // "": it is valid
	}{
		{sourcePrefill, 0, trial.KV{}, ""},
		{sourcePrefill, 64, trial.KV{RAMBlocks: 1}, "already cached"},
		{sourceRAM, 448, trial.KV{RAMBlocks: 7}, ""},
		{sourceRAM, 448, trial.KV{RAMBlocks: 4, DiskBlocks: 3}, "--kv-ram"},
		{sourceRAM, 0, trial.KV{RAMBlocks: 7}, "only 0 of 500"},
		{sourceDisk, 448, trial.KV{DiskBlocks: 7}, ""},
		{sourceDisk, 448, trial.KV{RAMBlocks: 7}, "did not take"},
		{sourcePeer, 448, trial.KV{PeerBlocks: 7, Transport: "rdma"}, ""},
		{sourcePeer, 448, trial.KV{PeerBlocks: 7, Transport: "tcp"}, "fell back to TCP"},
		{sourcePeer, 448, trial.KV{PeerBlocks: 6, RAMBlocks: 1, Transport: "rdma"}, "still had blocks"},
		{sourceRemote, 0, trial.KV{PeerBlocks: 6, Transport: "rdma"}, "only 384 of 500"},
		{sourceRemote, 0, trial.KV{PeerError: "refused"}, "failed: refused"},
	} {
		c.kv.BlockTokens = 64
		err := verify(c.source, request, trial.Result{CachedTokens: c.cached, KV: c.kv})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"dial tcp 192.168.1.7:9496: refused":           "dial tcp …: refused",
		"dial udp [fe80::1%eth0]:9496: timeout":        "dial udp …: timeout",
		`Post "https://attic.example:9494/admin": EOF`: `Post "…": EOF`,
		"no route to attic.example:9496":               "no route to …",
		"open /home/ann/models/a.gguf: denied":         "open …: denied",
		`open C:\Users\ann\a.gguf: denied`:             "open …: denied",
		"hf.co/org/model:Q4_K_M needs\n0.3.0":          "hf.co/org/model:Q4_K_M needs 0.3.0",
	} {
		if got := redact(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// Names come from other machines, and a coarse clock may measure nothing.
func TestReportsOfOddInput(t *testing.T) {
	const name = "<script>|x"
	r := &Report{Model: name, Lengths: []int{500}, Nodes: []Node{{Name: name}}, TTFT: []*TTFTRow{
		{Series: Series{Node: name, Source: sourcePrefill}, Tokens: 500, Samples: []float64{0, 0}},
		{Series: Series{Node: name, Source: sourcePeer, From: name, Transport: "tcp"}, Tokens: 500, Samples: []float64{0}},
	}, Interference: []*ITLRow{{Node: name, Mode: besideLocal, Samples: []ITLSample{{}}}}}
	r.conclude(nil)
	var page, markdown strings.Builder
	if r.WriteHTML(&page) != nil || r.WriteMarkdown(&markdown) != nil {
		t.Fatal("a report cannot be written")
	}
	for _, unwanted := range []string{"<script", "NaN", "Inf", "ZgotmplZ", "http"} {
		if strings.Contains(page.String(), unwanted) {
			t.Errorf("the page contains %q", unwanted)
		}
	}
	if !strings.Contains(page.String(), "<circle") || !strings.Contains(markdown.String(), `| \<script>\|x | local prefill `) {
		t.Errorf("no chart, or an unescaped cell:\n%s", markdown.String())
	}
}

func FuzzReadTrial(f *testing.F) {
	f.Add([]byte(": keep-alive\nevent: trial\ndata: {\"seconds\":1}\n\ndata: {\"result\":{\"ttft_seconds\":1}}\n"))
	f.Add([]byte("data: {\"error\":\"x\"}\n"))
	f.Add([]byte("data: {\"seconds\":1}\n"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		outputs := 0
		_, err := readTrial(bytes.NewReader(stream), func(float64) { outputs++ })
		if events := bytes.Count(stream, []byte("data: ")); outputs > events || err == nil && outputs == events {
			t.Errorf("%d outputs of %d events, and error %v", outputs, events, err)
		}
	})
}

func TestSummaryShowsWhereRoundRobinWins(t *testing.T) {
	r := Report{Routing: []*RoutingRow{
		{Policy: policyCost, Median: RoutingSample{FirstTTFT: 3.19, LaterTTFT: 0.309}},
		{Policy: policyPlain, Median: RoutingSample{FirstTTFT: 1.88, LaterTTFT: 0.889}},
	}}
	const want = "Later turns of a conversation start after 309 ms with tandem's routing, and after 889 ms with round robin; first turns after 3.19 s and 1.88 s."
	if got := r.findings(); len(got) != 1 || got[0] != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
