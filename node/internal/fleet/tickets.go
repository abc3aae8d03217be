package fleet

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// sequences are those that the engines of this node have accepted, oldest first.
type sequences struct {
	mu       sync.Mutex
	all      []*sequence
	outdated bool // one that the last report counts has ended
}

type sequence struct {
	model  string // reports.Target.Key
	ticket uint64
	done   <-chan struct{}
	listed bool
}

// Track lists a sequence in this node's reports until done is closed. ticket is that of its
// Reservation, or 0. Call untrack afterwards: it replaces a report that counts the sequence.
func (rt *Router) Track(m reports.Target, ticket uint64, done <-chan struct{}) (untrack func()) {
	own, s := &rt.sequences, &sequence{model: m.Key(), ticket: ticket, done: done}
	own.mu.Lock()
	defer own.mu.Unlock()
	own.all = append(own.all, s)
	return sync.OnceFunc(func() {
		if own.remove(s) && rt.fleet.Others() > 0 {
			rt.fleet.ReportNow()
		}
	})
}

// remove returns whether the last report counts s.
func (q *sequences) remove(s *sequence) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.all = slices.DeleteFunc(q.all, func(other *sequence) bool { return other == s })
	q.outdated = q.outdated || s.listed
	return s.listed
}

// ReportOutdated reports whether a sequence has ended that the last call of OwnTickets saw running.
func (rt *Router) ReportOutdated() bool {
	rt.sequences.mu.Lock()
	defer rt.sequences.mu.Unlock()
	return rt.sequences.outdated
}

// OwnTickets is for a new report. Call it before reading the engines' statistics, so that those
// count no sequence that it takes for ended.
func (rt *Router) OwnTickets() reports.Tickets {
	own, tickets := &rt.sequences, reports.Tickets{}
	own.mu.Lock()
	defer own.mu.Unlock()
	own.outdated = false
	for _, s := range own.all {
		select {
		case <-s.done:
			s.listed = false
		default:
			s.listed = true
			tickets[s.model] = append(tickets[s.model], s.ticket)
		}
	}
	return tickets
}

// reserveLocked counts a request as load of a node until Release.
func (rt *Router) reserveLocked(node member.ID, model string, p routing.Placement, now time.Time) Reservation {
	r := routing.Replica{Node: node, Model: model}.Reserve(rand.Uint64(), now)
	rt.mu.replicas.Placed(r, p)
	return r
}

// Prefilled says that a request has its first token.
func (rt *Router) Prefilled(reservations ...Reservation) {
	rt.tell((*routing.Table).FirstToken, reservations)
}

// Release says that what was given to nodes is no more load of theirs. Many short ones
// between two of its reports would look like a full queue.
func (rt *Router) Release(reservations ...Reservation) { rt.tell((*routing.Table).Ended, reservations) }

func (rt *Router) tell(event func(*routing.Table, Reservation, time.Time), reservations []Reservation) {
	if len(reservations) == 0 {
		return // there was no choice
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, r := range reservations {
		event(rt.mu.replicas, r, time.Now())
	}
}

// reportedLocked passes a node's load report to the routing table.
func (rt *Router) reportedLocked(node member.ID, load *reports.LoadReport, now time.Time) {
	rt.mu.replicas.Reported(node, now.Add(-ReportInterval), load.Absent)
	for i := range load.Models {
		if l := &load.Models[i]; l.Loaded {
			rt.mu.replicas.SlotsReported(routing.Replica{Node: node, Model: l.Key()}, ticketsOf(l), l.Running+l.Queued < l.Slots, now)
		}
	}
}

func ticketsOf(l *reports.ModelLoad) []uint64 {
	return l.Tickets[:min(len(l.Tickets), reports.TicketsMax)]
}

// currentLocked is the reported load of a model, corrected by the requests of this node that have
// begun or ended since. model is its key in the routing table.
func (rt *Router) currentLocked(v *view, l *reports.ModelLoad, name, model string, now time.Time) scheduler.Model {
	m := l.ForScheduler(name, now.Sub(v.reported(now)))
	if capabilities := reports.CardOf(v.cards, l.Name).Capabilities; len(capabilities) > 0 && !slices.Contains(capabilities, "completion") {
		model = pooledKey(model)
	}
	rt.mu.replicas.Correct(routing.Replica{Node: v.member.ID, Model: model}, &m, ticketsOf(l))
	return m
}

// computingLocked are the models of a node, besides that of a request, that compute there. Only a
// pipeline's head reports its requests, but they keep the nodes of all stages busy.
func (rt *Router) computingLocked(v *view, besides *reports.ModelLoad, now time.Time) (out []scheduler.Model) {
	for _, owner := range rt.mu.views {
		if owner != v && !owner.leadsAny() {
			continue
		}
		for i := range owner.load.Models {
			l := &owner.load.Models[i]
			if l == besides || l.Running+l.Queued == 0 || owner != v && !owner.hasStageOn(v.member.ID, l.Digest) {
				continue
			}
			if m := rt.currentLocked(owner, l, "another: "+l.Name, l.Key(), now); m.Running+m.Queued+m.Sent > 0 {
				out = append(out, m)
			}
		}
	}
	return out
}
