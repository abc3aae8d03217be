package simulation

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node/engine/enginetest"
)

func TestAnAgentAloneKeepsTheFasterMachine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		start := func(name string, tokenTime time.Duration) *household.Machine {
			return h.Start(household.Spec{
				Name:   name,
				Flags:  "--kv-transport quic --ctx 2048 --model " + h.Tiny,
				Engine: enginetest.Options{TokenTime: tokenTime},
			})
		}
		desk := start("desk", 10*time.Millisecond)
		start("attic", 15*time.Millisecond)
		h.Settle()
		time.Sleep(3 * time.Minute) // for the self-benchmarks

		var prompt string
		turn := func(text string) {
			prompt += text
			status, header, body := desk.Post("/v1/completions", fmt.Sprintf(`{"prompt": %q, "max_tokens": 8}`, prompt))
			if status != http.StatusOK {
				t.Fatal(body)
			}
			if header.Get("X-Tandem-Node") != "desk" {
				t.Fatalf("a prompt of %d bytes went to %s", len(prompt), header.Get("X-Tandem-Reason"))
			}
			time.Sleep(time.Second)
		}
		// Quick tool calls, and then a long file.
		for i := range 30 {
			turn(fmt.Sprintf("%010d", i))
		}
		turn(strings.Repeat("7", 1500))
	})
}
