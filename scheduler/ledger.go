package scheduler

import (
	"slices"
	"time"

	"tandem/cluster/member"
)

// ledgerMax bounds what is remembered of one node; with so much unreported it is not
// chosen for what the oldest added.
const ledgerMax = 1024

// loadMost is how long a request may wait for its model to be loaded before it no longer
// counts: it may have ended unheard.
const loadMost = 2 * time.Minute

// Ledger remembers how what this node gave to others, and to itself, differs from their
// last load report: what that does not show yet, and what it still shows.
//
// A report lists the tickets of the requests that it counts. For those that it does not list,
// such as all of an older release, the ledger infers from the times whether they are counted.
type Ledger struct {
	nodes  map[member.ID][]given
	ended  map[member.ID][]ended
	routes map[member.ID]map[string]*routes // by model
}

// Reservation is a request for a model that was given to a node at a time.
type Reservation struct {
	Node   member.ID
	Model  string
	At     time.Time
	Ticket uint64 // names the request in load reports; 0: it has no name there
}

type given struct {
	Reservation
	tokens  int
	inDoubt bool // the last report came after it was given, and may count it
}

type ended struct {
	Reservation
	end     time.Time
	inDoubt bool // the last report may have been made before the end
}

// NewLedger makes an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{nodes: map[member.ID][]given{}, ended: map[member.ID][]ended{}, routes: map[member.ID]map[string]*routes{}}
}

// Reserve notes a request with the tokens that its node must compute.
func (l *Ledger) Reserve(r Reservation, tokens int) {
	l.nodes[r.Node] = appendBounded(l.nodes[r.Node], given{Reservation: r, tokens: tokens})
}

// Gave is Reserve for a request without a ticket.
func (l *Ledger) Gave(node member.ID, model string, tokens int, at time.Time) {
	l.Reserve(Reservation{Node: node, Model: model, At: at}, tokens)
}

func appendBounded[T any](list []T, entry T) []T {
	if len(list) >= ledgerMax {
		list = slices.Delete(list, 0, 1)
	}
	return append(list, entry)
}

// Reported says that a report has come which shows everything that was given before a
// time of this node's clock: when the report came, less the way there and back. It does not
// show requests for models that are still to be loaded, of which absent tells; nil: none.
func (l *Ledger) Reported(node member.ID, before time.Time, absent func(model string) bool) {
	l.nodes[node] = slices.DeleteFunc(l.nodes[node], func(g given) bool {
		waits := absent != nil && absent(g.Model) && !g.At.Before(before.Add(-loadMost))
		return g.At.Before(before) && !waits
	})
	for i := range l.nodes[node] {
		l.nodes[node][i].inDoubt = true
	}
	if len(l.ended[node]) == 0 {
		return
	}
	expiry := before.Add(-loadStaleDefault) // a report that was delayed for longer is of no use anyway
	recent := slices.DeleteFunc(l.ended[node], func(e ended) bool { return e.end.Before(expiry) })
	for i := range recent {
		recent[i].inDoubt = !recent[i].end.Before(before)
	}
	l.ended[node] = recent
}

// Release says that a request ended at a time.
func (l *Ledger) Release(r Reservation, end time.Time) {
	l.endRoute(r)
	inDoubt := true
	same := func(g given) bool { return g.Ticket == r.Ticket && g.Model == r.Model && g.At.Equal(r.At) }
	if i := slices.IndexFunc(l.nodes[r.Node], same); i >= 0 {
		inDoubt = l.nodes[r.Node][i].inDoubt
		l.nodes[r.Node] = slices.Delete(l.nodes[r.Node], i, i+1)
	}
	l.ended[r.Node] = appendBounded(l.ended[r.Node], ended{r, end, inDoubt})
}

// Ended is Release for a request of Gave. Any later report is taken to exclude it.
func (l *Ledger) Ended(node member.ID, model string, at time.Time) {
	l.Release(Reservation{Node: node, Model: model, At: at}, time.Time{})
}

// Correct brings the load of a model, as a node last reported it, up to date: it sets Sent and
// SentTokens, and removes the requests that have ended. tickets are those of the report, one for
// each sequence.
//
// The next turn of a chat often comes before the next report, and the node that has its KV must
// not look busy with the previous turn.
func (l *Ledger) Correct(node member.ID, model string, m *Model, tickets []uint64) {
	m.Sent, m.SentTokens = l.sent(node, model, tickets)
	if m.Running+m.Queued == 0 {
		return
	}
	listed, inferred := l.over(node, model, tickets)
	unlisted := max(0, m.Running+m.Queued-len(tickets))
	over := listed + min(inferred, unlisted)
	dequeued := min(over, m.Queued) // a free slot goes to a queued request
	m.Queued -= dequeued
	m.Running = max(0, m.Running-(over-dequeued))
	if m.Running+m.Queued == 0 {
		m.Waiting, m.Active = 0, 0
	}
}

// Over is how many requests for a model have ended that the last report of a node may count.
func (l *Ledger) Over(node member.ID, model string) (requests int) {
	_, requests = l.over(node, model, nil)
	return requests
}

// over counts the listed sequences that have ended, and the other ended requests that the report
// may count.
func (l *Ledger) over(node member.ID, model string, tickets []uint64) (listed, inferred int) {
	for _, e := range l.ended[node] {
		if e.Model != model {
			continue
		}
		sequences := e.sequencesIn(tickets)
		listed += sequences
		if sequences == 0 && e.inDoubt {
			inferred++
		}
	}
	return listed, inferred
}

// Sent is what no report shows of a model: requests and tokens, for Model.Sent and
// SentTokens.
func (l *Ledger) Sent(node member.ID, model string) (requests, tokens int) {
	return l.sent(node, model, nil)
}

func (l *Ledger) sent(node member.ID, model string, tickets []uint64) (requests, tokens int) {
	for _, g := range l.nodes[node] {
		if g.Model == model && g.sequencesIn(tickets) == 0 {
			requests, tokens = requests+1, tokens+g.tokens
		}
	}
	return requests, tokens
}

// sequencesIn counts the request's entries in a report: one for each choice.
func (r *Reservation) sequencesIn(tickets []uint64) (n int) {
	if r.Ticket == 0 {
		return 0
	}
	for _, t := range tickets {
		if t == r.Ticket {
			n++
		}
	}
	return n
}

// Forget drops what is known of a node.
func (l *Ledger) Forget(node member.ID) {
	delete(l.nodes, node)
	delete(l.ended, node)
	delete(l.routes, node)
}
