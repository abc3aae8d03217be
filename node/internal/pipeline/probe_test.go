package pipeline

import (
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

func TestSlowPingAfterARestartKeepsThePlan(t *testing.T) {
	found := survey{peers: map[member.ID]fleet.Peer{}, rtts: []time.Duration{0, time.Second, time.Second}}
	for _, id := range []member.ID{"a", "b", "c"} {
		found.nodes = append(found.nodes, scheduler.StageNode{ID: id, Name: string(id), Memory: 250 << 20})
	}
	var loading fleet.Peer
	loading.Load.Links = append(loading.Load.Links, reports.LinkLoad{From: "a", RTTMs: 80})
	found.peers["b"] = loading
	found.previous.Stages = []scheduler.Stage{{Node: "a", From: 0, To: 16}, {Node: "b", From: 16, To: 32}}
	for uptime, same := range map[time.Duration]bool{3 * time.Second: true, linkSettleTime: false} {
		plan, err := scheduler.PlanStages(scheduler.StageInput{Model: scheduler.EvenStageModel(32, 400<<20, 0), Nodes: found.nodes,
			Link: found.links(uptime), Previous: found.previous.Stages})
		if err != nil || (plan.Stages[0].Node == "a" && plan.Stages[1].Node == "b") != same {
			t.Errorf("after %v: %s, %v", uptime, plan.Reason, err)
		}
	}
}
