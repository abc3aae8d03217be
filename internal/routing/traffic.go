package routing

import (
	"cmp"
	"math"
	"slices"
	"time"

	"tandem/internal/fair"
	"tandem/scheduler"
)

const (
	// assumedRate is the prefill rate in tokens/s of a replica that has not been measured.
	assumedRate = 500.0
	// trafficMemory is the time constant of the averages of recent traffic.
	trafficMemory = time.Minute
)

// request is an unfinished one.
type request struct {
	Reservation
	client   fair.Client
	tokens   int    // still to prefill
	uncached []Mark // their marks
	assists  bool   // see Placement.Assists
}

// traffic follows the requests of this node to a replica, as if it prefilled them one at a time.
type traffic struct {
	active  []request // oldest first
	tokens  int       // their sum
	rate    float64   // of prefill, as of the latest placement
	drained time.Time // when their prefill should be complete

	arrived, ended time.Time // of the latest request that did
	arrivals, busy float64   // see scheduler.Queue; as of arrived
}

func (t *traffic) find(r Reservation) int {
	return slices.IndexFunc(t.active, func(o request) bool { return o.Ticket == r.Ticket && o.At.Equal(r.At) })
}

func (t *traffic) prefillTime(tokens int) time.Duration {
	return time.Duration(float64(tokens) / t.rate * float64(time.Second))
}

// remaining estimates how many tokens are not computed yet. It is negative if they are overdue.
func (t *traffic) remaining(now time.Time) int {
	if t.tokens == 0 {
		return 0
	}
	return int(t.drained.Sub(now).Seconds() * t.rate)
}

// fading is the weight that the averages still have.
func (t *traffic) fading(now time.Time) float64 {
	return math.Exp(-now.Sub(t.arrived).Seconds() / trafficMemory.Seconds())
}

// begin adds a request. Only one that overlaps with another counts as recent traffic: a client that
// sends one request at a time sends none while it waits, so its own turns are no reason to avoid a node.
func (t *traffic) begin(r request, rate float64, overlaps bool) {
	now := r.At
	if len(t.active) >= activeMax {
		t.end(0, now)
	}
	t.rate = cmp.Or(rate, assumedRate)
	prefill := t.prefillTime(r.tokens)
	keep := t.fading(now)
	t.drained = now.Add(t.prefillTime(max(t.remaining(now), 0)) + prefill)
	t.arrivals *= keep
	t.busy *= keep
	if overlaps {
		t.arrivals += 1 / trafficMemory.Seconds()
		t.busy += prefill.Seconds() / trafficMemory.Seconds()
	}
	t.arrived = now
	t.active = append(t.active, r)
	t.tokens += r.tokens
}

// prefilled notes the first output of a request. The replica turns to the later ones now.
func (t *traffic) prefilled(i int, now time.Time) {
	r := &t.active[i]
	var later int
	for _, other := range t.active[i+1:] {
		later += other.tokens
	}
	if r.tokens > 0 && later > 0 {
		t.drained = now.Add(t.prefillTime(later))
	}
	t.tokens -= r.tokens
	r.tokens = 0
	r.uncached = nil
}

func (t *traffic) end(i int, now time.Time) {
	t.prefilled(i, now)
	t.active = slices.Delete(t.active, i, i+1)
	t.ended = now
}

// overlaps reports whether another request for the model of a new one is unfinished, on any node.
func (t *Table) overlaps(r request) bool {
	others := 0
	if r.assists {
		others-- // the request that it assists
	}
	for node := range t.nodes {
		for _, other := range t.read(Replica{node, r.Model}).active {
			if !other.assists {
				others++
			}
			if others > 0 {
				return true
			}
		}
	}
	return false
}

// WithTraffic returns a replica's queue with its recent traffic.
func (t *Table) WithTraffic(r Replica, q scheduler.Queue, now time.Time) scheduler.Queue {
	rec := t.read(r)
	q.Arrivals = rec.arrivals * rec.fading(now)
	q.Busy = rec.busy * rec.fading(now)
	return q
}
