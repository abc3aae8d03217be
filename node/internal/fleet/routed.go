package fleet

import (
	"tandem/kvstore/block"
	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// addRoutedLocked puts the load that this node has routed into a state, for the preset dynamo.
func (rt *Router) addRoutedLocked(s scheduler.State, m runner.Target, chain []block.ID) {
	for _, node := range s.Nodes {
		for i := range node.Models {
			if known := &node.Models[i]; known.Name == m.Name {
				known.Routed = rt.mu.ledger.Routed(node.ID, m.Key(), chain)
			}
		}
	}
}

// routeLocked adds a placed prompt to that load. Without a prefix cache its blocks have no ids, and
// the preset relies on load reports.
func (rt *Router) routeLocked(r Reservation, d scheduler.Decision, chain []block.ID, blockTokens int) {
	if d.Policy == "dynamo" && blockTokens > 0 {
		rt.mu.ledger.Route(r, scheduler.Prompt{Blocks: chain, BlockTokens: blockTokens, Uncached: d.Compute})
	}
}

// Prefilled says that a request has its first token.
func (rt *Router) Prefilled(reservations ...Reservation) {
	if len(reservations) == 0 {
		return
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, r := range reservations {
		rt.mu.ledger.Prefilled(r)
	}
}
