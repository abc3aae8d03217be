package sim

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tandem/internal/sharing"
)

// sharingSpeedup runs cold prompts with and without shared prefill, and returns the speed-up of the mean TTFT.
func sharingSpeedup(t *testing.T, s Scenario, tokens int, at ...time.Duration) (speedup float64, shared int) {
	t.Helper()
	const block = 64
	var arrivals []Arrival
	for i, at := range at {
		a := Arrival{At: at, Input: tokens, Output: 20}
		for b := range (tokens + block - 1) / block {
			a.Blocks = append(a.Blocks, uint64(i+1)<<32|uint64(b))
		}
		arrivals = append(arrivals, a)
	}
	o, err := s.Over(Default()).Options(arrivals, block)
	if err != nil {
		t.Fatal(err)
	}
	with, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	o.Sharing = sharing.Engine{}
	without, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return float64(without.TTFT.Mean) / float64(with.TTFT.Mean), with.Shared
}

func TestAnEqualNodeShortensALongPrompt(t *testing.T) {
	if speedup, shared := sharingSpeedup(t, Scenario{Nodes: "2xrtx3090", Link: "10gbit"}, 30_000, 0); speedup < 1.8 || speedup > 2 || shared != 1 {
		t.Errorf("%d shared prefills are %.2f times as fast", shared, speedup)
	}
}

func TestSharingIsNeverChosenWhereItLoses(t *testing.T) {
	random, chosen := rand.New(rand.NewPCG(88, 3)), 0
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	const households = 300
	for range households {
		cards := []string{"rtx3090", "rtx3090", "rtx4090", "rtx3060", "StrixHalo", "M2Ultra", "Ryzen7950X"}
		s := Scenario{Nodes: fmt.Sprintf("1x%s,1x%s", pick(cards...), pick(cards...)), Link: pick("0.1", "1", "2.5", "10") + "gbit"}
		tokens, at := 200<<random.IntN(8), []time.Duration{0}
		if random.IntN(2) == 0 { // a second user
			at = append(at, time.Duration(random.IntN(tokens))*time.Millisecond/2)
		}
		speedup, shared := sharingSpeedup(t, s, tokens, at...)
		if speedup < 1/1.05 || shared > 0 && len(at) == 1 && speedup < 1.1 {
			t.Errorf("%s over %s, %d tokens at %v: %d shared prefills are %.2f times as fast", s.Nodes, s.Link, tokens, at, shared, speedup)
		}
		chosen += min(shared, 1)
	}
	if chosen < households/20 || chosen > households/2 {
		t.Errorf("%d of %d households shared a prefill", chosen, households)
	}
}
