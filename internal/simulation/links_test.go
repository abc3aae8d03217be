package simulation

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine/enginetest"
)

func megabits(rate float64) memnet.Link {
	return memnet.Link{BitsPerSecond: rate * 1e6, Latency: household.Gigabit.Latency}
}

// slowestLink is the lowest figure in any status, in Mbit/s.
func slowestLink(t *testing.T, h *household.House) float64 {
	t.Helper()
	var rates []float64
	for _, m := range h.Machines() {
		for _, l := range m.Status(t.Context()).(node.Status).Cluster.Links {
			for _, way := range l.KV {
				if way.Used {
					rates = append(rates, way.Goodput*8e-6)
				}
			}
		}
	}
	if n := len(h.Machines()); len(rates) != n*(n-1) {
		t.Fatalf("%d machines have measured %v", n, rates)
	}
	return slices.Min(rates)
}

func TestATransferThatContradictsALinkHasItMeasuredAgain(t *testing.T) {
	for _, transport := range []string{"quic", "tcp"} {
		t.Run(transport, func(t *testing.T) { contradictALink(t, transport) })
	}
}

func contradictALink(t *testing.T, transport string) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := h.StartCluster(2, household.Spec{Flags: "--kv-transport " + transport + " --disagg never --ctx 1024 --model " + h.Tiny, Link: megabits(20),
			Engine: enginetest.Options{TokenTime: 10 * time.Millisecond, KVLayers: 16}})[0]
		desk.Set("preset", "round-robin")
		time.Sleep(2 * time.Minute)
		for i, afterwards := range []float64{20, 4} { // a passing disturbance, and a bad cable
			desk.SetLink(megabits(4))
			for range 2 {
				body := fmt.Sprintf(`{"prompt": %q, "max_tokens": 1}`, strings.Repeat(fmt.Sprint(i), 900))
				if status, _, text := desk.Post("/v1/completions", body); status != http.StatusOK {
					t.Fatal(text)
				}
				time.Sleep(time.Second)
			}
			if got := slowestLink(t, h); got > 15 {
				t.Fatalf("the slow transfer has left the figure at %.1f Mbit/s", got)
			}
			desk.SetLink(megabits(afterwards))
			time.Sleep(3 * time.Minute)
			if got := slowestLink(t, h); got < 0.8*afterwards || got > afterwards {
				t.Errorf("a link of %v Mbit/s counts as %.1f", afterwards, got)
			}
		}
	})
}
