package capacity

import (
	"math"
	"math/rand/v2"
	"testing"
)

var layerSplit, tensorSplit = Kind{GPUs: "a,b"}, Kind{GPUs: "a,b", Tensor: true}

func planOf(offloaded int64) func(Kind) (Candidate, bool) {
	return func(k Kind) (Candidate, bool) {
		return Candidate{Kind: k, Rates: Rates{Decode: 50, Prefill: 1000}, Slots: 1, Offloaded: offloaded, Active: 1}, true
	}
}

func TestTheExampleOfATrial(t *testing.T) {
	results := Results{{Kind: layerSplit, Rates: Rates{80, 1900}}, {Kind: tensorSplit, Rates: Rates{117, 1500}}}
	usual, _ := planOf(0)(layerSplit)
	tensor, _ := planOf(0)(tensorSplit)
	documents := Traffic{Prompt: 20000, Response: 300, Streams: 1}
	for want, got := range map[float64]float64{4.8: results.Seconds(usual, Traffic{}), 3.9: results.Seconds(tensor, Traffic{}),
		14.3: results.Seconds(usual, documents), 15.9: results.Seconds(tensor, documents)} {
		if math.Abs(got-want) > 0.05 {
			t.Errorf("%.2f s, want %.1f", got, want)
		}
	}
	chosen := func(traffic Traffic, offloaded int64) bool {
		_, better := results.Fastest(usual, traffic, planOf(offloaded))
		return better
	}
	if !chosen(Traffic{}, 0) || chosen(documents, 0) || chosen(Traffic{}, 1<<30) {
		t.Error("the tensor split must win for an agent, and lose for documents and beside a game")
	}
	results[1].Depth, results[1].Rereads = 30000, 0.25
	if chosen(Traffic{}, 0) {
		t.Error("it must lose without a prefix cache")
	}
}

func TestTheChosenKindIsSoundAndGainsATenth(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 1000 {
		var results Results
		for _, gpus := range []string{"a", "b", "c", "d"} {
			r := Result{Kind: Kind{GPUs: gpus}, Rates: Rates{20 + 80*random.Float64(), 300 + 2000*random.Float64()}}
			if random.IntN(4) == 0 {
				r.Problem = "it hung"
			}
			results = append(results, r)
		}
		traffic := Traffic{Prompt: 8000 * random.Float64(), Response: 1 + 500*random.Float64(), Streams: 1 + 2*random.Float64()}
		seconds := func(k Kind) float64 {
			c, _ := planOf(0)(k)
			return results.Seconds(c, traffic)
		}
		usual, _ := planOf(0)(results[0].Kind)
		k, better := results.Fastest(usual, traffic, planOf(0))
		if r, _ := results.Of(k); better && (r.Problem != "" || SpeedMargin*seconds(k) > seconds(usual.Kind)) {
			t.Fatalf("%+v of %+v", k, results)
		}
		for _, r := range results {
			if r.Problem == "" && SpeedMargin*seconds(r.Kind) < seconds(k) {
				t.Fatalf("%+v beats %+v", r, k)
			}
		}
	}
}
