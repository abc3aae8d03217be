package routing

import (
	"slices"
	"time"

	"tandem/internal/fair"
	"tandem/scheduler"
)

// An upstream server reports neither its load nor its cache, so this file derives them from the
// requests that it was sent. It prefills long prompts in the order of their arrival.
const (
	// BatchTokens is how many tokens of short prompts a server gets at once: the usual size of a batch.
	BatchTokens = 2048
	// sendGap keeps a long prompt from overtaking a short one on the way to the server.
	sendGap = 10 * time.Millisecond
	// sendLead is how long before the end of a prefill the next request is sent, since the server has to
	// receive and tokenize it.
	sendLead = 100 * time.Millisecond
)

// Work is some requests, with the tokens that they still have to prefill.
type Work struct{ Requests, Tokens int }

// DescribeServer fills in the load and the faults of a server whose m.Slots is set. others is what
// other entry nodes have sent to it.
func (t *Table) DescribeServer(r Replica, m *scheduler.Model, others Work, now time.Time) {
	rec := t.read(r)
	requests := len(rec.active) + others.Requests
	m.Running = min(requests, m.Slots)
	m.Queued = requests - m.Running
	m.Waiting = rec.tokens + others.Tokens
	m.Faults = t.Faults(r, now)
}

// ServerQueue corrects a server's waiting tokens by its prefill so far, and adds the work that this
// node holds for it. Prefill that is overdue is expected to take as long again. marks are those of the
// request to be placed.
func (t *Table) ServerQueue(r Replica, ahead Ahead, marks []Mark, now time.Time) scheduler.Queue {
	rec := t.read(r)
	remaining := rec.remaining(now)
	q := t.WithTraffic(r, ahead.Of(r.Node), now)
	q.Tokens += max(remaining, -remaining) - rec.tokens
	q.Popular = t.branches.popular(marks).Tokens
	if len(rec.active) > 0 {
		q.Stalled = now.Sub(latest(rec.ended, rec.arrived))
	}
	return q
}

// HasRoom reports whether a server could begin at once with a prefill of so many tokens.
func (t *Table) HasRoom(r Replica, tokens int, now time.Time) bool {
	rec := t.read(r)
	fitsBatch := rec.remaining(now)+tokens <= BatchTokens
	endsSoon := rec.drained.Sub(now) <= sendLead && now.Sub(rec.arrived) >= sendGap
	return rec.tokens == 0 || fitsBatch || endsSoon
}

// ServesOthers reports whether a replica has an unfinished request of another client.
func (t *Table) ServesOthers(r Replica, client fair.Client) bool {
	return slices.ContainsFunc(t.read(r).active, func(other request) bool { return other.client != client })
}

// LastEnd is when a request last ended on a replica.
func (t *Table) LastEnd(r Replica) time.Time { return t.read(r).ended }
