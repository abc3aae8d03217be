package upstream

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/scheduler"
)

const (
	// talliesMax is how many tallies there may be before the unused ones are dropped.
	talliesMax = 256
	// assumedRate is the prefill rate in tokens/s while no replica has been measured.
	assumedRate = 500.0
	// trafficMemory is the time constant of the averages of recent traffic.
	trafficMemory = time.Minute
)

// tally is what this node knows from its own requests to an offer. Upstreams.mu guards it.
type tally struct {
	since    time.Time // of the server's state; a server that was down has lost its cache
	prefixes prefixes
	faults   int // in a row
	failed   time.Time

	active  []*placement // unfinished, oldest first
	rate    float64      // of prefill, as of the latest placement
	drained time.Time    // when their prefill should be complete
	freed   time.Time    // when one last ended

	arrivals, busy float64 // see scheduler.Queue
	arrived        time.Time
	probing
}

func (u *Upstreams) tallyLocked(id member.ID, since time.Time) *tally {
	t := u.mu.tallies[id]
	if t == nil {
		t = &tally{since: since}
		u.mu.tallies[id] = t
	}
	if since.After(t.since) {
		t.since, t.prefixes, t.faults = since, prefixes{}, 0
	}
	return t
}

func (u *Upstreams) pruneTalliesLocked() {
	if len(u.mu.tallies) > talliesMax {
		maps.DeleteFunc(u.mu.tallies, func(_ member.ID, t *tally) bool { return len(t.active) == 0 })
	}
}

// tokens is the prefill of the requests that have no output yet.
func (t *tally) tokens() (sum int) {
	for _, p := range t.active {
		sum += p.tokens
	}
	return sum
}

// routed is the load as the preset dynamo counts it, for a prompt with these marks.
func (t *tally) routed(marks []mark) scheduler.Routed {
	load, seen := scheduler.Routed{Requests: len(t.active), Prefill: t.tokens()}, prefixes{}
	for _, p := range t.active {
		load.Context += p.call.Tokens - seen.longest(p.marks, nil).tokens
		seen.add(p.marks)
	}
	load.Shared = seen.longest(marks, nil).tokens
	return load
}

func (t *tally) prefillTime(tokens int) time.Duration {
	return time.Duration(float64(tokens) / t.rate * float64(time.Second))
}

// remaining estimates how many of those tokens are not computed yet. It is negative if they are overdue.
func (t *tally) remaining(now time.Time) int {
	if t.tokens() == 0 {
		return 0
	}
	return int(t.drained.Sub(now).Seconds() * t.rate)
}

// queue corrects the pending tokens by the prefill so far. Prefill that is overdue is expected to
// take as long again.
func (t *tally) queue(now time.Time) scheduler.Queue {
	remaining, keep := t.remaining(now), t.fading(now)
	q := scheduler.Queue{Tokens: max(remaining, -remaining) - t.tokens(), Arrivals: t.arrivals * keep, Busy: t.busy * keep}
	if len(t.active) > 0 {
		q.Stalled = now.Sub(latest(t.freed, t.arrived))
	}
	return q
}

func latest(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

func (t *tally) fading(now time.Time) float64 {
	return math.Exp(-now.Sub(t.arrived).Seconds() / trafficMemory.Seconds())
}

// begin counts a placement on a server that prefills at a rate; 0: it is not known.
func (t *tally) begin(p *placement, rate float64) {
	now := time.Now()
	t.rate = cmp.Or(rate, assumedRate)
	prefill, keep := t.prefillTime(p.tokens), t.fading(now)
	t.drained = now.Add(t.prefillTime(max(t.remaining(now), 0)) + prefill)
	t.arrivals = t.arrivals*keep + 1/trafficMemory.Seconds()
	t.busy = t.busy*keep + prefill.Seconds()/trafficMemory.Seconds()
	t.arrived, t.active = now, append(t.active, p)
}

// prefilled notes the first output of a placement. The server turns to the later ones now.
func (t *tally) prefilled(p *placement) {
	if p.tokens > 0 && t.laterTokens(p) > 0 {
		t.drained = time.Now().Add(t.prefillTime(t.laterTokens(p)))
	}
	p.tokens, p.pending = 0, nil
}

func (t *tally) laterTokens(p *placement) (sum int) {
	for _, later := range t.active[slices.Index(t.active, p)+1:] {
		sum += later.tokens
	}
	return sum
}

// end removes a placement, and counts a failure of the server.
func (t *tally) end(p *placement, err error) {
	t.prefixes.remove(p.pending) // they never reached its cache
	t.prefilled(p)
	t.active, t.freed = slices.DeleteFunc(t.active, func(other *placement) bool { return other == p }), time.Now()
	e, known := errors.AsType[*contract.Error](err)
	serverFailed := known && e.Status >= http.StatusInternalServerError
	paused := scheduler.Faults{Count: t.faults, Age: time.Since(t.failed)}.Paused()
	switch {
	case err == nil:
		t.faults = 0
	case serverFailed && !paused:
		t.faults, t.failed = t.faults+1, time.Now()
	}
}
