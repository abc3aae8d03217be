package sim

import (
	"math"
	"slices"

	"tandem/internal/fair"
)

// This file orders a node's work as node/engine does: which request gets the next slot, and which
// prompts a step computes.

// enqueue inserts a task into the queue in the order of arrival.
func (n *node) enqueue(t *task) {
	limit := math.MaxInt // the engine does not know how long a response will be
	if t.served != nil {
		limit = 1
	}
	t.ticket.Cost = fair.Cost(t.remain-1, limit)
	at := len(n.queue)
	for at > 0 && n.queue[at-1].order > t.order {
		at--
	}
	n.queue = slices.Insert(n.queue, at, t)
}

func (n *node) tickets() []*fair.Ticket {
	tickets := make([]*fair.Ticket, len(n.queue))
	for i, t := range n.queue {
		tickets[i] = &t.ticket
	}
	return tickets
}

// nextQueued returns the task that gets the next slot.
func (n *node) nextQueued() *task {
	if allFit := len(n.queue) <= n.spec.Slots-len(n.running); allFit || n.s.o.FCFS {
		return n.queue[0]
	}
	tickets := n.tickets()
	return n.queue[slices.Index(tickets, n.order.Next(tickets))]
}

func (n *node) dequeue(t *task) {
	if t == n.queue[0] { // with one client, only a passer changes the order
		n.queue = n.queue[1:]
		return
	}
	n.order.Serve(n.tickets(), &t.ticket)
	n.queue = slices.DeleteFunc(n.queue, func(other *task) bool { return other == t })
}

// share gives the prompt tokens of a step to n.pieces, one prompt at a time.
func (n *node) share(budget int) {
	var prompts []*task
	for i, t := range n.running {
		if !t.prefills() {
			continue
		}
		n.adopt(t)
		if !slices.ContainsFunc(n.running[:i], t.follows) {
			prompts = append(prompts, t)
		}
	}
	for left := budget; left > 0 && len(prompts) > 0; {
		i := 0
		if !n.s.o.FCFS {
			i = n.nextPrompt(prompts, budget, left)
		}
		if i < 0 {
			return
		}
		t := prompts[i]
		tokens := min(t.prompt-t.have, left)
		n.pieces = append(n.pieces, piece{t, tokens})
		left -= tokens
		prompts = slices.Delete(prompts, i, i+1)
	}
}

// nextPrompt takes the turn of a prompt and returns its index, or -1 if its chunk exceeds what is left
// of the budget.
func (n *node) nextPrompt(prompts []*task, budget, left int) int {
	turns := make([]*fair.Ticket, len(prompts))
	for i, t := range prompts {
		t.turn.Cost = min(t.prompt-t.have, budget)
		t.turn.Rest = t.prompt - t.have - t.turn.Cost
		turns[i] = &t.turn
	}
	next := n.prefillOrder.Next(turns)
	if next.Cost > left {
		return -1
	}
	n.prefillOrder.Serve(turns, next)
	return slices.Index(turns, next)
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
