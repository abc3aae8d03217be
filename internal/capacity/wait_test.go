package capacity

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

func TestTheExampleOfTheWait(t *testing.T) {
	card, mac := Speed{Prefill: 24e12, Decode: 700e9}, Speed{Prefill: 2e12, Decode: 200e9}
	wait := func(p Part, s Speed) Wait { return p.Pace(s, 0).Wait(Traffic{}.OrTypical(), Chunk) }
	for want, w := range map[string]Wait{
		"21.6 1.8 23.4":  wait(Part{Weights: 16e9, OnCPU: 2e9, Copied: 2e9}, card),
		"28.1 11.9 40.0": wait(Part{Weights: 16e9}, mac),
		"9.8 1.5 11.3":   wait(Part{Weights: 14e9}, card).Then(wait(Part{Weights: 2e9}, mac)),
	} {
		if got := fmt.Sprintf("%.1f %.1f %.1f", w.Serial, w.Overlapped, w.Seconds()); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestMoreRoomCostsFewerReloads(t *testing.T) {
	seeds(t, func(r *rand.Rand) {
		need := r.IntN(200000)
		covered, limit := need+r.IntN(2)*r.IntN(50000), 250000+r.IntN(50000)
		w := Workload{Reload: 30 * r.Float64(), Traffic: Traffic{Prompt: 9000 * r.Float64(), Response: 300, Streams: 1}}
		contexts := ContextsAhead(need, covered, limit)
		for i, context := range contexts {
			price := w.Outgrowing(need, context, limit, 16e9)
			if context < covered || context > limit || price < 0 || i > 0 && price > w.Outgrowing(need, contexts[i-1], limit, 16e9) {
				t.Errorf("%d of %v for %d and %d tokens costs %.2f s", context, contexts, need, covered, price)
			}
		}
		if last := contexts[len(contexts)-1]; last < limit && w.Outgrowing(need, last, limit, 16e9) > 0 {
			t.Errorf("%d tokens do not last a session from %d", last, need)
		}
	})
}
