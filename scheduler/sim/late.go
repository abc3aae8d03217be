package sim

import (
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// Queued requests move to better nodes as in node/internal/dispatch, with its limits.
const (
	movesMax    = 3
	reviewEvery = 100 * time.Millisecond
	settleTime  = 400 * time.Millisecond
	reviewedMax = 16
)

// placesLate excludes large clusters, in which reviews would take most of a run.
func (s *sim) placesLate() bool {
	return s.o.Policy == "cost" && len(s.nodes) > 1 && len(s.nodes) <= scheduler.NodesCompared && s.o.Forced == nil
}

func (t *task) mayMove() bool {
	return t.served == nil && !t.stale() && t.job.emitted == 0 && t.job.moves < movesMax
}

// scheduleReview has a node with a queue review it after a pause.
func (n *node) scheduleReview(pause time.Duration) {
	if n.reviews == n.epoch || !slices.ContainsFunc(n.queue, (*task).mayMove) || !n.s.placesLate() {
		return
	}
	n.reviews = n.epoch
	n.s.push(event{at: n.s.now + pause, kind: reviews, node: int32(n.at), epoch: n.epoch})
}

// stalls tells for how long each node has freed no slot, and whether another node than n has one
// free or has just freed one.
func (n *node) stalls() (queues []scheduler.Queue, open bool) {
	s := n.s
	for _, other := range s.nodes {
		q, known := scheduler.Queue{Node: other.id}, s.known.views[other.at].load
		if known.running+known.queued >= other.spec.Slots {
			q.Stalled = s.now - max(other.freed, n.queuedSince)
		}
		queues = append(queues, q)
		open = open || other != n && q.Stalled <= reviewEvery
	}
	return queues, open
}

// review moves the queued requests that another node would serve sooner.
func (n *node) review() {
	n.reviews = 0
	pause := reviewEvery
	if queues, open := n.stalls(); open {
		waiting := slices.DeleteFunc(slices.Clone(n.queue), func(t *task) bool { return !t.mayMove() })
		for _, t := range waiting {
			queues[n.at].Requests--
			queues[n.at].Tokens -= t.remain
		}
		for _, t := range waiting[:min(len(waiting), reviewedMax)] {
			at, tokens := n.at, t.remain
			if to := n.better(t, queues); to != "" {
				at, tokens, pause = placeOf(to), t.prompt, settleTime
				n.handBack(t, to)
			}
			queues[at].Requests++
			queues[at].Tokens += tokens
		}
	}
	n.begin()
	n.scheduleReview(pause)
}

func (n *node) better(t *task, queues []scheduler.Queue) member.ID {
	s := n.s
	r := scheduler.Request{Model: modelName, Tokens: t.prompt, BlockTokens: s.o.BlockTokens, BytesPerToken: s.o.BytesPerToken, Queues: queues,
		Holdings: s.entries[t.job.entry].index.match(t.job.chain, s.clock())}
	state := s.known.state(n, nil)
	defer s.known.restore()
	return scheduler.Move(state, r)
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
