package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// One GPU holds 8,192 tokens of the model, and both together 16,384.
func TestALongContextBorrowsAnIdleGPU(t *testing.T) {
	const short, long = 4096, 16384
	household.Run(t, func(t *testing.T, h *household.House) {
		model := gguftest.Model{Arch: "llama", Layers: 8, Embedding: 128, Heads: 4, KVHeads: 4, HeadDim: 256, FF: 2048,
			Context: 32768, Template: gguftest.ChatML, Type: gguf.Q8_0}
		spec := household.Spec{GPU: (gpuReserveMiB + 400) << 20, Link: memnet.Link{BitsPerSecond: 10e9, Latency: 5 * time.Microsecond},
			Flags: "--model " + h.WriteModel("m", model.Bytes())}
		all := h.StartCluster(2, spec)
		desk, attic := all[0], all[1]
		time.Sleep(time.Minute)
		var want string
		ask := func(when string, entry *household.Machine, context int, split bool) {
			t.Helper()
			status, header, body := entry.Post("/api/generate",
				fmt.Sprintf(`{"model": "m", "prompt": "Hi", "stream": false, "options": {"num_ctx": %d, "num_predict": 300, "temperature": 0}}`, context))
			var reply struct{ Response string }
			if status != http.StatusOK || json.Unmarshal([]byte(body), &reply) != nil || reply.Response == "" || want != "" && reply.Response != want {
				t.Fatalf("%s: %d %s, want %q", when, status, body, want)
			}
			want = reply.Response
			stages, warning := header.Get("X-Tandem-Stages"), header.Get("X-Tandem-Warning")
			if slow := context == long && !split; split != (stages != "") || slow != (warning != "") {
				t.Errorf("%s: stages %q, warning %q", when, stages, warning)
			}
		}
		ask("at first", desk, short, false)
		ask("a long request", desk, long, true)
		loads := len(desk.Loads()) + len(attic.Loads())
		for _, entry := range all {
			time.Sleep(40 * time.Second)
			ask("between two long turns", entry, short, true)
			ask("the next turn", entry, long, true)
		}
		if more := len(desk.Loads()) + len(attic.Loads()) - loads; more > 0 {
			t.Errorf("%d loads within one conversation", more)
		}
		time.Sleep(3 * time.Minute)
		ask("a title after a pause", desk, short, true)
		for turn := 0; len(desk.Loads())+len(attic.Loads()) == loads; turn++ {
			if turn == 500 {
				t.Fatal("short requests never bring it back")
			}
			desk.Post("/api/generate", `{"model": "m", "prompt": "Hi", "stream": false, "options": {"num_ctx": 4096, "num_predict": 3000}}`)
		}
		ask("after a long chat", desk, short, false)

		ask("another long request", desk, long, true)
		attic.SetFrozen(true)
		ask("while attic freezes", desk, long, true)
		ask("without attic", desk, long, false)
		attic.SetFrozen(false)
	})
}

// The machines come back together or a few seconds apart, and the first request is for a title.
func TestAfterARestartOneLoadServesTheDay(t *testing.T) {
	t.Run("one has the model", func(t *testing.T) { testSecondDay(t, false, 5*time.Second) })
	t.Run("both have it", func(t *testing.T) { testSecondDay(t, true, 5*time.Second) })
	t.Run("both have it, and start together", func(t *testing.T) { testSecondDay(t, true, 0) })
}

func testSecondDay(t *testing.T, shared bool, gap time.Duration) {
	household.Run(t, func(t *testing.T, h *household.House) {
		model := gguftest.Model{Arch: "llama", Layers: 8, Embedding: 128, Heads: 4, KVHeads: 4, HeadDim: 256, FF: 2048,
			Context: 32768, Template: gguftest.ChatML, Type: gguf.Q8_0}
		spec := household.Spec{GPU: (gpuReserveMiB + 450) << 20, Link: memnet.Link{BitsPerSecond: 10e9, Latency: 5 * time.Microsecond}}
		spec.Flags = "--model " + h.WriteModel("m", model.Bytes())
		desk := h.Start(spec)
		if !shared {
			spec.Flags = "--model tandem-tiny"
		}
		attic := h.Start(spec)
		h.Settle()
		ask := func(tokens int) (stages string) {
			t.Helper()
			status, header, body := desk.Post("/v1/completions", fmt.Sprintf(`{"model": "m", "prompt": %q, "max_tokens": 300}`, strings.Repeat("z", tokens)))
			if status != http.StatusOK {
				t.Fatalf("%d tokens: %d %s", tokens, status, body)
			}
			return header.Get("X-Tandem-Stages")
		}
		day := func() (stages string) {
			ask(100)
			for tokens := 9000; tokens <= 12000; tokens += 1000 {
				stages = ask(tokens)
			}
			return stages
		}
		first := day()

		desk.Shutdown()
		attic.Shutdown()
		before, beside := len(desk.Loads()), len(attic.Loads())
		desk.Start()
		time.Sleep(gap)
		attic.Start()
		time.Sleep(time.Minute)
		if second, loads := day(), desk.Loads()[before:]; first == "" || second != first || len(loads) != 1 {
			t.Errorf("stages %q, and on the second day %q after %d loads", first, second, len(loads))
		}
		if loads := len(attic.Loads()) - beside; shared && loads != 1 {
			t.Errorf("%d loads on the other machine", loads)
		}
	})
}
