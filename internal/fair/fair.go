// Package fair decides which of several waiting requests is served next, and who may still
// join a full queue. It is pure: it reads no clock and starts no goroutine.
//
// Clients of equal priority take turns, and each client's requests are served oldest first.
// Short work may pass at both levels, and a higher priority passes a lower one. Whoever is
// passed earns the cost of the passer as credit, and is served once that covers its own cost,
// so nothing starves.
package fair

import "slices"

// Priorities range from Low to High; 0 is normal.
const (
	Low  = -1
	High = 1
)

// priorityWeight is how much more service a priority gets than the next lower one.
const priorityWeight = 8

// The cost of a request in an engine's queue is counted in generated tokens.
const (
	// PromptPerToken prompt tokens take about as long as one generated token.
	PromptPerToken = 16
	// expectedTokens is assumed for a response that may be longer.
	expectedTokens = 512
)

// Cost is that of a request with so many tokens left to prefill, and at most so many to generate.
func Cost(prompt, limit int) int { return prompt/PromptPerToken + min(limit, expectedTokens) }

// Client is whom a request is served for.
type Client struct {
	Tenant   string
	Priority int
}

// NewClient limits the priority, which may come from another node, to the valid range.
func NewClient(tenant string, priority int) Client {
	return Client{tenant, min(max(priority, Low), High)}
}

// Ticket is one waiting request.
type Ticket struct {
	Client
	// Job groups the tickets of one client that belong to the same batch; "": none.
	Job string
	// Cost is the work of serving the ticket once, at least 1. Rest is the work that remains
	// after that.
	Cost, Rest int

	credit int
}

// Order remembers whose turn it is. The zero value is ready. Its methods take the waiting
// tickets, oldest first.
type Order struct {
	// Patience is how many times its own cost a client's oldest ticket lets the client's shorter ones
	// pass; 0: once.
	Patience int

	turns  []turn // the client that has waited longest comes first
	credit [High - Low + 1]float64
}

type turn struct {
	Client
	credit int
}

// candidate is a ticket with the total work of its job.
type candidate struct {
	*Ticket
	size int
}

// Next returns the ticket to serve, or nil if none waits.
func (o *Order) Next(waiting []*Ticket) *Ticket {
	candidates := o.candidates(waiting)
	var next *Ticket
	for priority := High; priority >= Low; priority-- {
		peers := slices.DeleteFunc(slices.Clone(candidates), func(c candidate) bool { return c.Priority != priority })
		if len(peers) == 0 {
			continue
		}
		c := choose(peers, o.first(priority).credit)
		if next == nil || o.credit[priority-Low] >= float64(c.Cost) {
			next = c.Ticket
		}
	}
	return next
}

// Heads returns the next ticket of each client, by descending priority and then by turn.
func (o *Order) Heads(waiting []*Ticket) (heads []*Ticket) {
	for _, c := range o.candidates(waiting) {
		heads = append(heads, c.Ticket)
	}
	slices.SortStableFunc(heads, func(a, b *Ticket) int { return b.Priority - a.Priority })
	return heads
}

// Predict returns the indexes of the next n tickets, in the order in which they would be served if
// no other arrived. It changes nothing.
func (o *Order) Predict(waiting []*Ticket, n int) (indexes []int) {
	order := Order{Patience: o.Patience, turns: slices.Clone(o.turns), credit: o.credit}
	copies := make([]*Ticket, len(waiting))
	for i, t := range waiting {
		copies[i] = new(*t)
	}
	for rest := slices.Clone(copies); len(rest) > 0 && len(indexes) < n; {
		next := order.Next(rest)
		order.Serve(rest, next)
		indexes = append(indexes, slices.Index(copies, next))
		rest = slices.DeleteFunc(rest, func(t *Ticket) bool { return t == next })
	}
	return indexes
}

// Serve records that t, which is one of waiting, is served now.
func (o *Order) Serve(waiting []*Ticket, t *Ticket) {
	o.update(waiting)
	if oldest := waiting[slices.IndexFunc(waiting, func(w *Ticket) bool { return w.Client == t.Client })]; oldest != t {
		oldest.credit += t.Cost
	}
	o.first(t.Priority).credit += t.Cost
	earned := float64(t.Cost)
	for priority := t.Priority - 1; priority >= Low; priority-- {
		earned /= priorityWeight
		o.credit[priority-Low] += earned
	}
	t.credit, o.credit[t.Priority-Low] = 0, 0
	o.turns = slices.DeleteFunc(o.turns, func(c turn) bool { return c.Client == t.Client })
	o.update(slices.DeleteFunc(slices.Clone(waiting), func(w *Ticket) bool { return w == t }))
}

// update drops the clients that no longer wait, and appends new ones.
func (o *Order) update(waiting []*Ticket) {
	unlisted := map[Client]bool{}
	for _, t := range waiting {
		unlisted[t.Client] = true
	}
	o.turns = slices.DeleteFunc(o.turns, func(c turn) bool {
		waits := unlisted[c.Client]
		delete(unlisted, c.Client)
		return !waits
	})
	for _, t := range waiting {
		if unlisted[t.Client] {
			o.turns = append(o.turns, turn{Client: t.Client})
			delete(unlisted, t.Client)
		}
	}
	for priority := Low; priority <= High; priority++ {
		if o.first(priority) == nil {
			o.credit[priority-Low] = 0
		}
	}
}

// first is the client of a priority whose turn it is, or nil.
func (o *Order) first(priority int) *turn {
	for i := range o.turns {
		if o.turns[i].Priority == priority {
			return &o.turns[i]
		}
	}
	return nil
}

// candidates returns the next ticket of each client, in the order of their turns.
func (o *Order) candidates(waiting []*Ticket) []candidate {
	o.update(waiting)
	type job struct {
		Client
		name string
	}
	sizes := map[job]int{}
	for _, t := range waiting {
		sizes[job{t.Client, t.Job}] += t.Cost + t.Rest
	}
	byClient := map[Client][]candidate{}
	for _, t := range waiting {
		c := candidate{t, t.Cost + t.Rest}
		if t.Job != "" {
			c.size = sizes[job{t.Client, t.Job}]
		}
		byClient[t.Client] = append(byClient[t.Client], c)
	}
	next := make([]candidate, len(o.turns))
	for i, c := range o.turns {
		own := byClient[c.Client]
		next[i] = choose(own, own[0].credit/max(o.Patience, 1))
	}
	return next
}

// choose returns the first in line, unless its credit allows one of at most half its size to pass.
func choose(line []candidate, credit int) candidate {
	first, shortest := line[0], slices.MinFunc(line, func(a, b candidate) int { return a.size - b.size })
	if credit < first.Cost && 2*shortest.size <= first.size {
		return shortest
	}
	return first
}

// HasShare reports whether a tenant may join a full queue, because it has less than an equal
// share of the limit. waiting counts the requests in the queue by tenant. With n tenants, the
// queue thus holds at most limit*(1 + 1/2 + ... + 1/n) + n requests.
func HasShare(waiting map[string]int, tenant string, limit int) bool {
	tenants := len(waiting)
	if waiting[tenant] == 0 {
		tenants++
	}
	return waiting[tenant]*tenants < limit
}
