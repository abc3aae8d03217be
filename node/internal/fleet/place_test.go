package fleet

import (
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/scheduler"
)

var modelM = reports.Target{Model: models.Model{Name: "m", Digest: "d1"}}

// b leads a pipeline with stages on b and c, and has a request.
func TestAPipelineKeepsAllItsStagesBusy(t *testing.T) {
	fl := reportingPeers("b", "c")
	head := fl.mu.views["b"]
	head.load.Models = append(head.load.Models, reports.ModelLoad{Name: "big", Digest: "d2", Ready: true, Loaded: true, Running: 1})
	head.load.Stages = &reports.StageReport{Heads: map[string]*contract.Pipeline{"d2": {Stages: []contract.Stage{{NodeID: "b"}, {NodeID: "c"}}}}}
	for id, want := range map[member.ID]int{"a": 0, "b": 1, "c": 1} {
		v := fl.mu.views[id]
		if got := len(fl.Router.computingLocked(v, v.model(modelM, false), time.Now())); got != want {
			t.Errorf("%d other models compute on %s, want %d", got, id, want)
		}
	}
}

// b is ten times as fast as a, and is about to become a prefill node.
func TestOnlyTheOwnersRoleExcludesANode(t *testing.T) {
	for fixed, want := range map[bool]member.ID{false: "b", true: "a"} {
		fl := reportingPeers("b")
		for id, ms := range map[member.ID]float64{"a": 200, "b": 20} {
			fl.mu.views[id].load.Models[0].Decode = []reports.DecodePoint{{Streams: 1, Ms: ms}}
		}
		b := &fl.mu.views["b"].load
		b.Taking = member.Prefill
		b.Fixed = fixed
		d, err := scheduler.Place(fl.Router.stateLocked(modelM, time.Now()), scheduler.Request{Model: "m", Tokens: 10})
		if err != nil || d.Node != want {
			t.Errorf("with a fixed role %v: %s, %v", fixed, d.Reason, err)
		}
	}
}
