package kvcache

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// judged feeds divergences to verdict until it decides. It returns the chosen one, and how many it needed.
func judged(t *testing.T, divergences []float64, limit float64) (chosen float64, used int) {
	t.Helper()
	var evidence []KVComparison
	for _, d := range divergences {
		evidence = append(evidence, KVComparison{Divergence: d, EqualText: len(evidence) > 0})
		if out, decided := verdict(evidence, limit); decided {
			if out.EqualText {
				t.Errorf("after %v, a quotation hides that the prompt's own text differs", divergences)
			}
			return out.Divergence, len(evidence)
		}
	}
	t.Fatalf("no verdict after %v with the limit %v", divergences, limit)
	return 0, 0
}

func TestVerdict(t *testing.T) {
	for name, c := range map[string]struct {
		divergences []float64
		want        float64
	}{
		"sound KV costs one comparison":     {[]float64{1.4}, 1.4},
		"sound KV near the limit":           {[]float64{2, 0.4}, 2},
		"sound KV at an unlucky position":   {[]float64{3.5, 0.4, 0.9}, 0.9},
		"sound KV with an unlucky quote":    {[]float64{2, 3.5, 0.9}, 2},
		"wrong KV":                          {[]float64{5, 7}, 7},
		"wrong KV at a lucky position":      {[]float64{2.93, 6, 4}, 6},
		"wrong KV with a lucky first quote": {[]float64{5, 2.5, 4}, 5},
	} {
		if got, used := judged(t, c.divergences, divergenceMax("q4_0")); got != c.want || used != len(c.divergences) {
			t.Errorf("%s: %v after %d of %v; want %v after all", name, got, used, c.divergences, c.want)
		}
	}
}

func TestAnAlarmNeedsSeveralFailures(t *testing.T) {
	const limit = 1.5
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		divergences := make([]float64, comparisonsMax)
		failures := 0
		for i := range divergences {
			divergences[i] = 2 * limit * random.Float64()
			if divergences[i] > limit {
				failures++
			}
		}
		got, used := judged(t, divergences, limit)
		wrong := divergences[0] > limit/2 && failures >= alarmFailures
		if (got > limit) != wrong || !slices.Contains(divergences[:used], got) {
			t.Fatalf("%v after %d of %v; want an alarm: %v", got, used, divergences, wrong)
		}
	}
}
