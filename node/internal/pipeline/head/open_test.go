package head

import (
	"encoding/json"
	"testing"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

func TestTheHeadKnowsWhatItsStagesCopy(t *testing.T) {
	gpu := []engine.Device{{Kind: "gpu", Description: "RTX 3060"}}
	whole, cpu := engine.Info{Devices: gpu}, engine.Info{}
	experts, layers := engine.Info{Devices: gpu, CopiesWeights: true, HostBatch: 31}, engine.Info{Devices: gpu, CopiesWeights: true}
	for name, c := range map[string]struct {
		stages    []engine.Info
		copies    bool
		hostBatch int
	}{
		"all on GPUs":        {[]engine.Info{whole, whole}, false, 0},
		"experts in one":     {[]engine.Info{whole, experts}, true, 31},
		"layers in another":  {[]engine.Info{experts, layers}, true, 0},
		"a stage has no GPU": {[]engine.Info{experts, cpu}, false, 31},
	} {
		var received []engine.Info
		if sent, err := json.Marshal(c.stages); err != nil || json.Unmarshal(sent, &received) != nil {
			t.Fatal(name, err)
		}
		received[0].Embedding = 1
		if got := combine(received, wire.Settings{}); got.CopiesWeights != c.copies || got.HostBatch != c.hostBatch {
			t.Errorf("%s: CopiesWeights is %v and HostBatch %d", name, got.CopiesWeights, got.HostBatch)
		}
	}
}
