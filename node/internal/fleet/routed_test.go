package fleet

import (
	"testing"

	"tandem/cluster/quorum"
	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

func TestThePresetDynamoCountsSharedBlocksOnce(t *testing.T) {
	fl, m := reportingPeers(), reports.Target{Model: models.Model{Name: "m", Digest: "d1"}}
	rt := fl.Router
	rt.cache = &kvcache.Cache{}
	rt.Apply(quorum.State{Settings: map[string]string{"preset": "dynamo"}})
	place := func(when string, want float64) Reservation {
		t.Helper()
		d, r, err := rt.Place(m, "", make([]engine.Token, 10*64), 0, 0, nil, false)
		if err != nil {
			t.Fatal(err)
		}
		if got := d.Scores[0].Cost; got != want {
			t.Errorf("%s: a prompt of 10 blocks costs %v, want %v", when, got, want)
		}
		return r
	}
	first := place("on an idle node", 10+10)
	rt.Release(place("beside the same prompt", 20+10))
	rt.Prefilled(first)
	rt.Release(place("after its first token", 10+10))
}
