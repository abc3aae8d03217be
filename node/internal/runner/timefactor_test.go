package runner

import (
	"math"
	"testing"

	"tandem/internal/capacity"
	"tandem/node/engine"
)

// A replica on a card that a trial found slow must not draw the requests because it was predicted fast.
func TestAReplicaIsAsSlowAsATrialFoundIt(t *testing.T) {
	on := func(gpu string) (l engine.Layout) {
		l.Offload.GPUs = []string{gpu}
		return l
	}
	result := func(gpu string, decode float64) capacity.Result {
		return capacity.Result{Kind: capacity.Kind{GPUs: gpu}, Rates: capacity.Rates{Decode: decode, Prefill: 20 * decode}}
	}
	r := engine.LayoutRequest{Measured: capacity.Results{result("GPU0", 40), result("GPU1", 80)}}
	if got := timeFactor(r, on("GPU0"), on("GPU1")); math.Abs(got-2) > 1e-9 {
		t.Errorf("with both measured: %v, want 2", got)
	}
	predicted := timeFactor(engine.LayoutRequest{}, on("GPU2"), on("GPU1"))
	if got := timeFactor(r, on("GPU2"), on("GPU1")); got != predicted {
		t.Errorf("with one measured: %v, want the predicted %v", got, predicted)
	}
}
