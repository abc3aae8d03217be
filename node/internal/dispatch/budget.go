package dispatch

import (
	"slices"

	"tandem/cluster/member"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
)

// prefers lists the capabilities that a request gives up only if no node with them can serve
// it. Release 0.2.0 served a reasoning budget with a warning, so a refusal would be a regression.
func prefers(p *prompt.Plan) []string {
	if p.Sampling.ReasoningBudget == nil {
		return nil
	}
	return []string{reports.CapBudget}
}

// warnOfBudget adds a warning to the plan if the node that samples ignores its reasoning budget.
func (dp *Dispatcher) warnOfBudget(place *Placement, p *prompt.Plan) {
	if p.Sampling.ReasoningBudget == nil {
		return
	}
	nodes := []member.ID{place.node}
	if split := place.Pipeline; split != nil && len(split.Stages) > 0 { // the head passes it to the last stage
		nodes = append(nodes, member.ID(split.Stages[len(split.Stages)-1].NodeID))
	}
	for _, id := range nodes {
		warning := "the reasoning budget is not enforced: upgrade node " + dp.fleet.Name(id)
		if dp.fleet.Lacks(id, reports.CapBudget) && !slices.Contains(p.Warnings, warning) {
			p.Warnings = append(p.Warnings, warning)
		}
	}
}
