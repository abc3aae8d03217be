package sim

import "slices"

// This file orders a node's work as node/engine does for a single client: which request gets the
// next slot, and which prompts a step computes. A test in node/internal/fair compares the queues.

// The cost of a request is counted in generated tokens. The engine does not know how long a
// response will be.
const (
	promptPerToken = 16
	expectedTokens = 512
)

// enqueue inserts a task into the queue in the order of arrival.
func (n *node) enqueue(t *task) {
	response := expectedTokens
	if t.served != nil {
		response = 1
	}
	t.cost = (t.remain-1)/promptPerToken + response
	if len(n.queue) == 0 {
		n.queuedSince = n.s.now
	}
	at := len(n.queue)
	for at > 0 && n.queue[at-1].order > t.order {
		at--
	}
	n.queue = slices.Insert(n.queue, at, t)
}

// nextQueued returns the oldest task, unless one of at most half its cost may pass. That is allowed
// until those that passed have cost as much as the oldest.
func (n *node) nextQueued() *task {
	oldest := n.queue[0]
	allFit := len(n.queue) <= n.spec.Slots-len(n.running)
	if n.s.o.FCFS || allFit || oldest.passedBy >= oldest.cost {
		return oldest
	}
	shortest := slices.MinFunc(n.queue, func(a, b *task) int { return a.cost - b.cost })
	if 2*shortest.cost <= oldest.cost {
		return shortest
	}
	return oldest
}

func (n *node) dequeue(t *task) {
	i := slices.Index(n.queue, t)
	if i == 0 {
		n.queue = n.queue[1:]
		return
	}
	n.queue[0].passedBy += t.cost
	n.queue = slices.Delete(n.queue, i, i+1)
}

// share divides the prompt tokens of a step into n.pieces: equal parts, and the rest to the oldest.
func (n *node) share(budget int) {
	for i, t := range n.running {
		if !t.prefills() {
			continue
		}
		n.adopt(t)
		if !slices.ContainsFunc(n.running[:i], t.follows) {
			n.pieces = append(n.pieces, piece{t: t})
		}
	}
	give := func(most int) {
		for i := range n.pieces {
			p := &n.pieces[i]
			tokens := min(most, budget, p.t.prompt-p.t.have-p.tokens)
			p.tokens += tokens
			budget -= tokens
		}
	}
	if !n.s.o.FCFS {
		give(budget / max(len(n.pieces), 1))
	}
	give(budget)
	n.pieces = slices.DeleteFunc(n.pieces, func(p piece) bool { return p.tokens == 0 })
}

func (t *task) prefills() bool { return t.have < t.prompt && t.restoring == 0 }

// follows reports whether an older task is about to compute the next block of t, which then waits
// for it.
func (t *task) follows(older *task) bool {
	next := t.pinned
	inBoth := next < min(len(t.blocks), len(older.blocks)) && t.blocks[next] == older.blocks[next]
	return inBoth && older.pinned <= next && older.have < older.prompt
}

// adopt gives t the blocks that other tasks have computed since it got its slot.
func (n *node) adopt(t *task) {
	tokens := min(t.tokensOf(n.resident.held(t.blocks, t.pinned)), t.prompt-1) - t.have
	if tokens <= 0 {
		return
	}
	n.s.check.credit(t, tokens)
	n.extend(t, tokens)
	if t.served != nil {
		t.served.transfer.made(t.pinned)
	}
}
