package routing

import (
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// turnover follows when an engine last freed a slot.
type turnover struct {
	tickets []uint64 // of its latest report
	hasFree bool     // a slot, in that report
	turned  time.Time
}

// SlotsReported notes the sequences in an engine's report, and whether it has a free slot.
func (t *Table) SlotsReported(r Replica, tickets []uint64, hasFree bool, now time.Time) {
	rec := t.edit(r)
	ended := slices.ContainsFunc(rec.tickets, func(ticket uint64) bool { return !slices.Contains(tickets, ticket) })
	if ended || rec.hasFree {
		rec.turned = now
	}
	rec.tickets = tickets
	rec.hasFree = hasFree
}

// Watch is the time for which a queue has existed, and since when it has not looked at other nodes.
type Watch struct {
	home           member.ID
	opened, looked time.Time
}

// Stalls tells for how long a queue has seen each engine with all its slots taken, and none freed.
// open is false if no other engine has had a slot to give since the queue's last review.
func (t *Table) Stalls(engines []Replica, w Watch, now time.Time) (stalls []scheduler.Queue, open bool) {
	for _, r := range engines {
		rec := t.read(r)
		q := scheduler.Queue{Node: r.Node}
		if !rec.hasFree {
			q.Stalled = now.Sub(latest(rec.turned, w.opened))
		}
		stalls = append(stalls, q)
		open = open || r.Node != w.home && (rec.hasFree || rec.turned.After(w.looked))
	}
	return stalls, open
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
