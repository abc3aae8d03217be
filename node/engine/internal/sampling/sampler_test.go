package sampling

import (
	"math"
	"testing"
)

func TestUniform(t *testing.T) {
	// The published test vector of Philox4x32-10 for zero key and counter.
	if got, want := uniform(0, 0, 0), float64(0xe169c58d6627e8d5>>11)/(1<<53); got != want {
		t.Errorf("uniform(0, 0, 0) = %v, want %v", got, want)
	}
	seen := map[float64]bool{}
	sum := 0.0
	for seed := range uint64(10) {
		for pos := range uint64(1000) {
			for draw := range uint32(2) {
				u := uniform(seed, pos, draw)
				if u < 0 || u >= 1 || seen[u] {
					t.Fatalf("uniform(%d, %d, %d) = %v", seed, pos, draw, u)
				}
				seen[u] = true
				sum += u
			}
		}
	}
	if mean := sum / 20000; math.Abs(mean-0.5) > 0.01 {
		t.Errorf("mean %v", mean)
	}
}
