package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// hybridModel has a state of two parts.
var hybridModel = enginetest.Options{Recurrent: true, StateBytes: 1<<20 + 64, TokenTime: time.Millisecond}

// completeRaw returns the greedy continuation of a raw prompt, and its cached tokens.
func completeRaw(t *testing.T, n testNode, prompt string, tokens int) (string, int) {
	t.Helper()
	r := kvPost[struct {
		Choices []struct{ Text string }
		Usage   struct {
			Details struct {
				Cached int `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
	}](t, n, "/v1/completions", fmt.Sprintf(`{"model":"tiny","prompt":%s,"max_tokens":%d,"temperature":0}`, quote(prompt), tokens), 200)
	return r.Choices[0].Text, r.Usage.Details.Cached
}

// wholeModel saves only whole sequences, which have two parts from 500 tokens on.
var wholeModel = enginetest.Options{Whole: engine.WholeStates{Bytes: 64, TokenBytes: 2 << 10}, TokenTime: time.Millisecond}

func TestWholeStatesComeFromAPeer(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		holder := h.Start(tinySpec(h, wholeModel, "--kv-ram 16MiB"))
		prompt := strings.Repeat("a long story. ", 50)
		completeRaw(t, holder, prompt, 1)
		stored(holder, 10+2)
		cold := startReference(h)
		fresh := startNamed(h, "n2", holder.Spec)
		fresh.Until("it knows the holder", func(node.Status) bool { return fresh.Holders(nodetest.Model) > 0 })
		drain(t, holder, fresh)
		want, _ := completeRaw(t, cold, prompt+" Go on.", 20)
		if got, cached := completeRaw(t, fresh, prompt+" Go on.", 20); got != want || cached != 640 {
			t.Errorf("%q with %d tokens cached, want %q with 640", got, cached, want)
		}
		fresh.AtRest()
		holder.AtRest()
	})
}

func TestCheckpointsComeFromAPeer(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		holder := h.Start(tinySpec(h, hybridModel, "--kv-ram 16MiB"))
		prompt := strings.Repeat("a long story. ", 50)
		response, _ := completeRaw(t, holder, prompt, 100)
		stored(holder, 12+1+2*2)
		cold := startReference(h)
		fresh := startNamed(h, "n2", holder.Spec)
		fresh.Until("it knows the holder", func(node.Status) bool { return fresh.Holders(nodetest.Model) > 0 })
		drain(t, holder, fresh)
		for _, c := range []struct {
			prompt      string
			least, most int
		}{
			{prompt + response + " Go on.", 799, 800},
			{prompt[:600] + " The holder has these rows, but no state.", 0, 0},
		} {
			want, _ := completeRaw(t, cold, c.prompt, 20)
			if got, cached := completeRaw(t, fresh, c.prompt, 20); got != want || cached < c.least || cached > c.most {
				t.Errorf("%q with %d tokens cached, want %q with %d", got, cached, want, c.least)
			}
		}
		if missing := counted(t, fresh, `tandem_kv_moves_total{outcome="missing"}`); missing > 0 {
			t.Errorf("%v transfers asked for a checkpoint that nobody has", missing)
		}
		fresh.AtRest()
		holder.AtRest()
	})
}

// A stream that moves to another node resumes at the checkpoint of its prefill node.
func TestCheckpointsSurviveFailover(t *testing.T) {
	household.RunAlways(t, failoverFromCheckpoint(hybridModel))
}

func TestWholeStatesSurviveFailover(t *testing.T) {
	household.Run(t, failoverFromCheckpoint(wholeModel))
}

func failoverFromCheckpoint(model enginetest.Options) func(*testing.T, *household.House) {
	return func(t *testing.T, h *household.House) {
		const flags = "--kv-ram 16MiB --disagg always --role "
		decoder := tinySpec(h, model, flags+"decode")
		nodes := startMachines(h, tinySpec(h, model, flags+"prefill"), decoder, decoder)
		const more = `,"max_tokens":300`
		want := referenceStream(t, h, prompted(1), more)
		resp := openChat(t, t.Context(), nodes[0], prompted(1), more)
		server, other := nodes[1], nodes[2]
		if resp.Header.Get("X-Tandem-Node") == other.Name {
			server, other = other, server
		}
		got := read(t, resp, func(text string) {
			if len(text) > 20 && server.Running() {
				server.Kill()
			}
		})
		if got.text != want.text {
			t.Errorf("%q, want %q", got.text, want.text)
		}
		if moves := counted(t, other, `tandem_kv_moves_total{outcome="complete"}`); moves != 1 {
			t.Errorf("%v complete transfers to the node that took over", moves)
		}
		other.AtRest()
		nodes[0].AtRest()
	}
}
