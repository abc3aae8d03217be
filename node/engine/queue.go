package engine

import (
	"context"
	"slices"

	"tandem/internal/fair"
)

type clientKey struct{}

// WithClient names the tenant and the priority on whose behalf Embed, Rank and Pool.Acquire are
// called. They mean the same as Request.Salt and Request.Priority.
func WithClient(ctx context.Context, tenant string, priority int) context.Context {
	return context.WithValue(ctx, clientKey{}, fair.NewClient(tenant, priority))
}

func clientOf(ctx context.Context) fair.Client {
	client, _ := ctx.Value(clientKey{}).(fair.Client)
	return client
}

// queueLocked inserts s into the queue in the order of arrival.
func (e *Engine) queueLocked(s *Sequence) {
	s.state = stateQueued
	s.ticket.Cost = fair.Cost(s.waiting(), s.limit-len(s.tokens))
	i := len(e.mu.queue)
	for i > 0 && e.mu.queue[i-1].arrival > s.arrival {
		i--
	}
	e.mu.queue = slices.Insert(e.mu.queue, i, s)
}

// dequeue takes the sequence that gets the next of the free slots, or returns nil.
func (e *Engine) dequeue(free int) *Sequence {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.mu.queue) == 0 {
		return nil
	}
	tickets := e.ticketsLocked()
	i := slices.Index(e.mu.queue, e.successor)
	if len(tickets) <= free && e.fits(e.reserved, e.running, e.mu.queue) {
		i = 0
	} else if i < 0 {
		i = e.resumesFirstLocked(slices.Index(tickets, e.mu.order.Next(tickets)))
	}
	if e.crowded = !e.fits(e.reserved, e.running, e.mu.queue[i:i+1]); e.crowded {
		if i = e.passerLocked(e.mu.queue[i]); i < 0 {
			return nil
		}
	}
	e.mu.order.Serve(tickets, tickets[i])
	s := e.mu.queue[i]
	e.mu.queue = slices.Delete(e.mu.queue, i, i+1)
	s.state = stateRunning
	s.passed = e.crowded
	s.crowdedOut = false
	if !s.wasSeated() {
		close(s.seated)
	}
	e.mu.slots++
	return s
}

// Backlog returns the cost by which the queue orders the sequence, and the prompt tokens that it adds
// to Stats.Waiting. Both are 0 unless it is queued.
func (s *Sequence) Backlog() (cost, tokens int) {
	s.engine.mu.Lock()
	defer s.engine.mu.Unlock()
	if s.state != stateQueued {
		return 0, 0
	}
	return s.ticket.Cost, s.waiting() + 1
}

// Seated is closed when the sequence first gets a slot.
func (s *Sequence) Seated() <-chan struct{} { return s.seated }

func (s *Sequence) wasSeated() bool {
	select {
	case <-s.seated:
		return true
	default:
		return false
	}
}

// Withdraw cancels a sequence that has never had a slot, and reports whether it did.
func (s *Sequence) Withdraw() bool {
	return s.engine.cancelIf(s, context.Canceled, func() bool { return !s.wasSeated() })
}

func (e *Engine) ticketsLocked() []*fair.Ticket {
	tickets := make([]*fair.Ticket, len(e.mu.queue))
	for i, s := range e.mu.queue {
		tickets[i] = &s.ticket
	}
	return tickets
}

// fullLocked reports whether the queue has no place for a tenant. Background requests do not
// count, because they give way to whoever comes.
func (e *Engine) fullLocked(tenant string) bool {
	if e.mu.slots+len(e.mu.queue)+len(e.mu.parked)+len(e.mu.embeds)-len(e.mu.back) < e.config.Parallel+e.config.QueueLimit {
		return false
	}
	waiting := map[string]int{}
	e.countWaitingLocked(waiting)
	return !fair.HasShare(waiting, tenant, e.config.QueueLimit)
}

// countWaitingLocked adds the requests without a slot to counts, by tenant.
func (e *Engine) countWaitingLocked(counts map[string]int) {
	for _, s := range slices.Concat(e.mu.queue, e.mu.parked) {
		if !s.background {
			counts[s.salt]++
		}
	}
	for _, j := range e.mu.embeds {
		counts[j.ticket.Tenant]++
	}
}

// hasShareLocked is the exception of fullLocked for the queues of all replicas together.
func (s *replicaSet) hasShareLocked(tenant string, limit int) bool {
	waiting := map[string]int{}
	for _, m := range s.members {
		m.engine.mu.Lock()
		m.engine.countWaitingLocked(waiting)
		m.engine.mu.Unlock()
	}
	return fair.HasShare(waiting, tenant, limit)
}

// fullLocked reports whether the line of waiters has no place for a tenant.
func (p *Pool) fullLocked(tenant string) bool {
	if len(p.mu.waiters) < p.config.WaiterLimit {
		return false
	}
	waiting := map[string]int{}
	for _, w := range p.mu.waiters {
		waiting[w.tenant]++
	}
	return !fair.HasShare(waiting, tenant, p.config.WaiterLimit)
}
