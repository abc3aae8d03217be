package fleet

import (
	"testing"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// Node b is twice as fast as a, but only up to 8,192 tokens.
func TestALongContextAvoidsASmallGPU(t *testing.T) {
	for need, want := range map[int]member.ID{8192: "b", 65536: "a"} {
		fl := reportingPeers("b")
		for id, v := range fl.mu.views {
			l := &v.load.Models[0]
			l.ContextLimit = 131072
			l.KVBytes = 128 << 10
			l.TokenMs = 2
			if id == "b" {
				l.TokenMs = 1
				l.FastContext = 8192
			}
		}
		m := reports.Target{Model: models.Model{Name: "m", Digest: "d1", Size: 4 << 30}}
		if d, _, err := fl.Router.Place(m, "", make([]engine.Token, 8000), 0, need, nil, false); err != nil || d.Node != want {
			t.Errorf("a context of %d: %s, %v", need, d.Reason, err)
		}
	}
}
