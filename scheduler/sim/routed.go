package sim

import "tandem/scheduler"

// Only the policy dynamo reads scheduler.Routed, so other runs spare the bookkeeping.
func (s *sim) countsRouted() bool { return s.o.Policy == "dynamo" }

// addRouted puts the load that a job's entry node has routed into a state.
func (s *sim) addRouted(state scheduler.State, j *job) {
	if !s.countsRouted() {
		return
	}
	for _, n := range state.Nodes {
		n.Models[0].Routed = s.entries[j.entry].routes.Routed(n.ID, modelName, j.chain)
	}
}

func (s *sim) route(j *job, d scheduler.Decision) {
	if !s.countsRouted() {
		return
	}
	full := j.chain[:min(len(j.chain), j.input/s.o.BlockTokens)]
	j.route = scheduler.Reservation{Node: d.Node, Model: modelName, At: s.clock(), Ticket: uint64(j.number) + 1}
	s.entries[j.entry].routes.Route(j.route, scheduler.Prompt{Blocks: full, BlockTokens: s.o.BlockTokens, Uncached: d.Compute})
}

func (s *sim) prefilled(j *job) {
	if j.route.Node != "" {
		s.entries[j.entry].routes.Prefilled(j.route)
	}
}

func (s *sim) unroute(j *job) {
	if j.route.Node != "" {
		s.entries[j.entry].routes.Release(j.route, s.clock())
		j.route = scheduler.Reservation{}
	}
}
