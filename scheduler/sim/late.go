package sim

import (
	"slices"

	"tandem/cluster/member"
	"tandem/internal/fair"
	"tandem/internal/routing"
	"tandem/scheduler"
)

// placesLate excludes large clusters, in which reviews would take most of a run.
func (s *sim) placesLate() bool {
	return s.o.Policy == "cost" && len(s.nodes) > 1 && len(s.nodes) <= scheduler.NodesCompared && s.o.Forced == nil && !s.o.Upstreams
}

func (t *task) mayMove() bool {
	return t.served == nil && !t.stale() && t.job.emitted == 0 && t.job.moves < routing.MovesMax
}

// scheduleReview has a node with a queue review it after a pause.
func (n *node) scheduleReview() {
	if n.reviews == n.epoch || !n.s.placesLate() {
		return
	}
	if !slices.ContainsFunc(n.queue, (*task).mayMove) {
		n.line = nil
		return
	}
	if n.line == nil {
		n.line = routing.NewQueued[*task](n.id, n.s.clock())
	}
	n.reviews = n.epoch
	n.s.after(routing.QueuedEvery, event{kind: reviews, node: int32(n.at), epoch: n.epoch})
}

// review moves the queued requests that another node would serve sooner.
func (n *node) review() {
	n.reviews = 0
	defer n.begin()
	now, known := n.s.clock(), &n.s.known
	if !n.line.Due(now) {
		return
	}
	stalls, open := known.slots.Stalls(known.engines, n.line.Look(now), now)
	if !open {
		return
	}
	n.line.Waiters = n.line.Waiters[:0]
	for _, t := range n.queue {
		if t.mayMove() {
			t.Waiter = routing.Waiter{Ticket: fair.Ticket{Cost: t.ticket.Cost}, Tokens: t.remain}
			n.line.Add(t)
		}
	}
	n.line.Review(stalls, mover{n}, now)
}

// mover carries out the review of a node's queue.
type mover struct{ *node }

func (m mover) Choose(t *task, ahead routing.Ahead) routing.Choice {
	s := m.s
	r := scheduler.Request{Model: modelName, Tokens: t.prompt, BlockTokens: s.o.BlockTokens, BytesPerToken: s.o.BytesPerToken, Queues: ahead,
		Holdings: s.entries[t.job.entry].index.match(t.job.chain, s.clock())}
	state := s.known.state(m.node, nil)
	defer s.known.restore()
	return routing.Choice{Node: scheduler.Move(state, r), Tokens: t.prompt}
}

func (m mover) CarryOut(t *task, _ routing.Action, to member.ID) bool {
	m.handBack(t, to)
	return true
}

// handBack returns a task to its entry node, which sends it to the named node.
func (n *node) handBack(t *task, to member.ID) {
	j := t.job
	n.drop(t)
	n.s.known.changed(n)
	n.s.stale(j)
	j.moves++
	j.to = to
	n.s.after(j.way, event{kind: placesAgain, ref: j})
}

// excluded lists the nodes that the next placement of a job leaves out.
func (s *sim) excluded(j *job) []member.ID {
	if j.to == "" {
		return j.exclude
	}
	others := slices.Clone(j.exclude)
	for _, n := range s.nodes {
		if n.id != j.to {
			others = append(others, n.id)
		}
	}
	return others
}
