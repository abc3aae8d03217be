package routing

import (
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// How long a node gets nothing after it has refused a request, unless it gives a good sign before.
const (
	FullTerm    = time.Second
	RefusalTerm = 5 * time.Second
)

// faults are the failures of a replica in a row.
type faults struct {
	failures int
	failed   time.Time // last
}

// Faults is what the scheduler needs of a replica's failures.
func (t *Table) Faults(r Replica, now time.Time) scheduler.Faults {
	rec := t.read(r)
	if rec.failures == 0 {
		return scheduler.Faults{}
	}
	return scheduler.Faults{Count: rec.failures, Age: now.Sub(rec.failed)}
}

// Failed counts a failure. What fails during the pause after one had begun before, and does not count.
func (t *Table) Failed(r Replica, now time.Time) {
	if t.Faults(r, now).Paused() {
		return
	}
	rec := t.edit(r)
	rec.failures++
	rec.failed = now
}

// Succeeded ends that count.
func (t *Table) Succeeded(r Replica) { t.read(r).failures = 0 }

// Restarted notes that a node has a new process, without the faults and the cache of the old one.
func (t *Table) Restarted(node member.ID) {
	for _, rec := range t.nodes[node] {
		rec.faults = faults{}
		rec.prefixes = prefixes{}
	}
}

// Started is Restarted, if a server has changed its state since the last call.
func (t *Table) Started(r Replica, since time.Time) {
	if rec := t.edit(r); since.After(rec.since) {
		rec.since = since
		t.Restarted(r.Node)
	}
}
