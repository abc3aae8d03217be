package upstream

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/internal/fair"
	"tandem/node/internal/contract"
	"tandem/node/internal/upstream/client"
)

// promptsReported is how many conversations on a server any entry node can find.
const promptsReported = 16

// queue holds back the requests that exceed the slots of one model, so that keys take turns and
// priorities hold. The server's lock guards it.
type queue struct {
	slots, running int
	prefilling     int // of those, without output yet
	order          fair.Order
	waiting        []*fair.Ticket
	admitted       map[*fair.Ticket]chan struct{}

	work       map[string]contract.UpstreamWork // by entry node
	prompts    []uint64
	lastOutput time.Time // when a request last had its first output
	lastEnd    time.Time
	speeds
}

// admit gives the free slots to waiting requests.
func (q *queue) admit() {
	for q.running < q.slots && len(q.waiting) > 0 {
		t := q.order.Next(q.waiting)
		q.order.Serve(q.waiting, t)
		close(q.admitted[t])
		q.remove(t)
		q.running++
		q.prefilling++
	}
}

// remove reports whether t was waiting.
func (q *queue) remove(t *fair.Ticket) bool {
	_, waits := q.admitted[t]
	delete(q.admitted, t)
	q.waiting = slices.DeleteFunc(q.waiting, func(w *fair.Ticket) bool { return w == t })
	return waits
}

func (q *queue) full(tenant string, limit int) bool {
	if q.running < q.slots || len(q.waiting) < limit {
		return false
	}
	waiting := map[string]int{}
	for _, t := range q.waiting {
		waiting[t.Tenant]++
	}
	return !fair.HasShare(waiting, tenant, limit)
}

func (q *queue) count(entry string, requests, tokens int) {
	w := q.work[entry]
	if w.Requests, w.Tokens = w.Requests+requests, w.Tokens+tokens; w.Requests > 0 {
		q.work[entry] = w
	} else {
		delete(q.work, entry)
	}
}

// slot is the place of one request on a server, from its arrival to release.
type slot struct {
	server  *server
	queue   *queue
	model   *client.Model
	call    *call
	entry   string
	ticket  *fair.Ticket
	ready   chan struct{}   // closed at its admission
	alive   context.Context // see server
	tokens  int             // still to prefill
	began   time.Time       // at its admission
	output  time.Time       // of its first
	streams int             // that ran at its first output
	behind  time.Duration   // from its admission to the last first output of another request
	cold    bool            // the server may have had to load the model
}

// enqueue takes a request from an entry node. Release the slot in any case.
func (s *server) enqueue(m *client.Model, c *call, entry string) (*slot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.mu.queues[m.Name]
	if q == nil {
		q = &queue{admitted: map[*fair.Ticket]chan struct{}{}, work: map[string]contract.UpstreamWork{}}
		s.mu.queues[m.Name] = q
	}
	if q.slots = m.Slots; q.full(c.Tenant, s.env.Config.Queue) {
		retry := time.Duration(q.hold.value() / float64(q.slots) * float64(time.Millisecond))
		return nil, contract.Busy(http.StatusTooManyRequests, min(max(retry, time.Second), time.Minute),
			"upstream %s runs %d requests and %d are waiting; try again later", s.settings.Name, q.running, len(q.waiting))
	}
	sl := &slot{server: s, queue: q, model: m, call: c, entry: entry, ready: make(chan struct{}), alive: s.mu.alive, tokens: c.Tokens - c.Cached}
	sl.ticket = &fair.Ticket{Client: fair.NewClient(c.Tenant, c.Priority), Cost: max(sl.tokens+c.Expected, 1)}
	q.waiting, q.admitted[sl.ticket] = append(q.waiting, sl.ticket), sl.ready
	sl.cold = s.mayLoadLocked(m.Name, q)
	s.mu.lastModel = m.Name
	q.count(entry, 1, sl.tokens)
	q.admit()
	if s.mu.requests++; s.mu.requests == 1 {
		s.mu.busySince = time.Now()
		s.scheduleLocked()
	}
	return sl, nil
}

// wait returns the time in the queue.
func (sl *slot) wait(ctx context.Context) (time.Duration, error) {
	arrived := time.Now()
	select {
	case <-sl.ready:
		sl.began = time.Now()
		return sl.began.Sub(arrived), nil
	case <-ctx.Done():
		return time.Since(arrived), context.Cause(ctx)
	}
}

// prefilled notes the first output.
func (sl *slot) prefilled() {
	sl.server.mu.Lock()
	defer sl.server.mu.Unlock()
	q := sl.queue
	q.count(sl.entry, 0, -sl.tokens)
	sl.tokens, sl.streams = 0, q.running
	sl.behind = max(q.lastOutput.Sub(sl.began), 0)
	sl.output = time.Now()
	q.lastOutput = sl.output
	q.prefilling--
	q.prompts = append(slices.DeleteFunc(q.prompts, func(h uint64) bool { return h == sl.call.Prompt || h == sl.call.Extends }), sl.call.Prompt)
	q.prompts = q.prompts[max(0, len(q.prompts)-promptsReported):]
}

func (sl *slot) release() {
	sl.server.mu.Lock()
	defer sl.server.mu.Unlock()
	q := sl.queue
	if !q.remove(sl.ticket) {
		q.running--
		q.lastEnd = time.Now()
		if sl.output.IsZero() {
			q.prefilling--
		}
	}
	q.count(sl.entry, -1, -sl.tokens)
	sl.server.mu.requests--
	q.admit()
}

// loads returns the load of the models that have had requests, by name.
func (s *server) loads() (loads []contract.UpstreamLoad) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, q := range s.mu.queues {
		load := contract.UpstreamLoad{Upstream: s.settings.Name, Model: name, Work: maps.Clone(q.work), QueueMax: s.env.Config.Queue,
			TokenMs: q.decode.value(), SlotMs: q.hold.value(), Unconfirmed: q.unconfirmed, Prompts: slices.Clone(q.prompts)}
		if ms := q.prefill.value(); ms > 0 {
			load.PrefillRate = 1000 / ms
		}
		loads = append(loads, load)
	}
	slices.SortFunc(loads, func(a, b contract.UpstreamLoad) int { return strings.Compare(a.Model, b.Model) })
	return loads
}
