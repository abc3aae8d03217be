package fleet

import (
	"strings"
	"testing"

	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

func TestStageOfAnOlderNodeIsNotEvicted(t *testing.T) {
	p := reportingPeers("b", "c")
	for _, v := range p.mu.views {
		v.cards = []contract.Model{{Name: "m", Digest: "d1", Memory: 60}}
		v.load.Stages = &reports.StageReport{HostBytes: 100}
		v.load.Models[0].Loaded, v.load.Models[0].LoadMs = false, 500
	}
	p.mu.views["c"].load.Stages.Heads = map[string]*contract.Pipeline{"d2": {Model: "large", Stages: []contract.Stage{{NodeID: "a", MemoryBytes: 70}, {NodeID: "c", MemoryBytes: 70}}}}
	p.fillGapsLocked()
	d, _, err := p.Router.Place(reports.Target{Model: models.Model{Name: "m", Digest: "d1"}}, "", nil, 0, 0, nil, false)
	if err != nil || !strings.HasPrefix(d.Reason, "b: a would evict the pipeline of large") {
		t.Errorf("%q, %v", d.Reason, err)
	}
}
