package scheduler

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// This file ranks the possible homes of a model by what they are worth to its requests.

var typicalTurn = demandOf(PlanLoad{Requests: 1, PromptTokens: capacity.TurnPrefill, AnswerTokens: capacity.TurnDecode}, time.Second)

// turnMs is the time of a typical turn on the node of each home. If one is unknown, all are equal.
func (c *cluster) turnMs(m *clusterModel, homes []Home) map[member.ID]float64 {
	all, known := map[member.ID]float64{}, true
	for _, h := range homes {
		n := c.host(h.Parts[0].Node)
		all[n.ID] = n.requestMs(m, typicalTurn)
		known = known && all[n.ID] > 0
	}
	for id := range all {
		if !known {
			all[id] = 1
		}
	}
	return all
}

// mainCopies orders the resident copies of a model by their demand and speed, and drops those that are
// clearly worth less than the first. Other models may then take their memory.
func (c *cluster) mainCopies(m *clusterModel, copies []Home, demand map[member.ID]float64) []Home {
	if len(copies) < 2 {
		return copies
	}
	turnMs := c.turnMs(m, copies)
	worth := func(h Home) float64 {
		id := h.Parts[0].Node
		return max(demand[id], capacity.UnusedDemand) / turnMs[id]
	}
	slices.SortStableFunc(copies, func(a, b Home) int { return cmp.Compare(worth(b), worth(a)) })
	least := (1 - moveGain) * worth(copies[0])
	return slices.DeleteFunc(copies, func(h Home) bool { return worth(h) < least })
}

// sortBySpeed puts the fastest options first. The last home keeps its place among similar ones.
func (c *cluster) sortBySpeed(l *lodger) {
	turnMs := c.turnMs(l.clusterModel, l.options)
	if l.before != nil {
		turnMs[l.before.Parts[0].Node] *= 1 - moveGain
	}
	slices.SortStableFunc(l.options, func(a, b Home) int { return cmp.Compare(turnMs[a.Parts[0].Node], turnMs[b.Parts[0].Node]) })
}
