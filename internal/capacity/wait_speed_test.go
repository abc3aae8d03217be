package capacity

import (
	"math"
	"math/rand/v2"
	"testing"
)

func TestSpeedIsTheInverseOfPace(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		p := Part{Weights: 1e9 * (2 + 20*random.Float64()), Output: 5e8, Layers: 20 + random.IntN(20), Activation: 8192}
		if random.IntN(2) == 0 {
			p.Experts = 4 * p.Weights
		}
		want := Speed{Decode: 1e9 * (200 + 300*random.Float64()), Prefill: 1e12 * (2 + 8*random.Float64())}
		pace := p.Pace(want, 0)
		got := p.Speed(1/pace.Decode, 1/pace.Sustained())
		if math.Abs(got.Decode/want.Decode-1) > 1e-9 || math.Abs(got.Prefill/want.Prefill-1) > 1e-9 {
			t.Fatalf("%+v: %+v became %+v", p, want, got)
		}
	}
	if s := (Part{Weights: 1e9, Layers: 8}).Speed(0, 100); s.Decode != 0 || s.Prefill != 1e11 {
		t.Errorf("without a decode rate: %+v", s)
	}
}
