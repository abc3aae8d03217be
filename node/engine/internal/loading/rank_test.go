package loading

import (
	"math"
	"testing"
)

func TestProbability(t *testing.T) {
	for _, tt := range []struct {
		arch    string
		x, want float32
	}{{"bert", 0, 0.5}, {"bert", -200, 0}, {"bert", 2, 0.880797}, {"qwen3", 0.25, 0.25}, {"jina-bert-v2", 1, 1}, {"jina-bert-v2", -1, 0}, {"jina-bert-v2", 0.9640276, 0.880797}} {
		if got := Probability(tt.arch, tt.x); math.Abs(float64(got-tt.want)) > 1e-6 {
			t.Errorf("%s: %v for %v, want %v", tt.arch, got, tt.x, tt.want)
		}
	}
}
