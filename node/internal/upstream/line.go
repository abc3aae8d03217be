package upstream

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/fair"
	"tandem/scheduler"
)

// A request that was sent to a server cannot be taken back, and servers prefill long prompts in the
// order of arrival. So the entry node holds a request until its best replica can begin with it, and
// decides again whenever something changes.
const (
	// batchTokens is how many tokens of short prompts a server gets at once: the usual size of a batch.
	batchTokens = 2048
	// sendGap keeps a long prompt from overtaking a short one on the way to the server.
	sendGap = 10 * time.Millisecond
	// sendLead is how long before the end of a prefill the next request is sent, since the server has to
	// receive and tokenize it.
	sendLead = 100 * time.Millisecond
	// patience lets short prompts pass a long one for longer than in an engine's queue, because they
	// cannot share the server with it.
	patience = 4
	// assignEvery is how often a line is assigned without an event, for the reports of other nodes
	// and the estimated progress of prefill.
	assignEvery = 50 * time.Millisecond
	// assignedMax is how many requests from the head of a line are considered at once.
	assignedMax = 32
)

// line has the requests for one model that this node holds. Upstreams.mu guards it.
type line struct {
	order    fair.Order
	waiters  []*waiter // oldest first
	assigned time.Time
	ahead    map[member.ID]scheduler.Queue // what each replica was left to do then
}

type waiter struct {
	route  *Route
	job    *job
	ticket fair.Ticket
	since  time.Time
	latest choice // of the scheduler
	// prompts has the latest prompt of each replica when the request first waited for it.
	prompts map[member.ID]uint64

	done      chan struct{} // closed once placement or err is set
	placement *placement
	err       error
}

func (l *line) tickets() []*fair.Ticket {
	tickets := make([]*fair.Ticket, len(l.waiters))
	for i, w := range l.waiters {
		tickets[i] = &w.ticket
	}
	return tickets
}

// place chooses a replica, and reserves it until finish.
func (rt *Route) place(ctx context.Context, j *job) (*placement, error) {
	w := rt.enter(j)
	tick := time.NewTicker(assignEvery)
	defer tick.Stop()
	for {
		select {
		case <-w.done:
			return w.placement, w.err
		case <-tick.C:
			rt.upstreams.assignIfDue(rt.name)
		case <-ctx.Done():
			rt.upstreams.dismiss(w, context.Cause(ctx))
			return w.placement, w.err
		}
	}
}

// enter places a job at once if there is nothing to wait for, and otherwise adds it to its line.
func (rt *Route) enter(j *job) *waiter {
	u := rt.upstreams
	w := &waiter{route: rt, job: j, since: time.Now(), prompts: map[member.ID]uint64{}, done: make(chan struct{})}
	hasAlternative := len(rt.offers) > 1 || len(rt.offers) == 1 && rt.native != nil
	mayWait := hasAlternative && j.Op == opGenerate && u.fleet.Router.PlacesLate()
	u.mu.Lock()
	defer u.mu.Unlock()
	u.pruneTalliesLocked()
	if mayWait {
		rt.measureLocked(j)
	}
	c, err := rt.chooseLocked(j, nil)
	l := cmp.Or(u.mu.lines[rt.name], &line{order: fair.Order{Patience: patience}})
	switch {
	case err != nil:
		w.refuse(err)
	case !mayWait, len(l.waiters) == 0 && w.mayBegin(&c):
		w.begin(&c)
	case l.isFull(j.Tenant, c.replicas, u.env.Config.Queue):
		w.refuse(contract.Busy(http.StatusTooManyRequests, 5*time.Second, "all replicas of %s are busy and %d requests are waiting; try again later", rt.name, len(l.waiters)))
	default:
		u.mu.lines[rt.name] = l
		w.latest, w.ticket = c, fair.Ticket{Client: fair.NewClient(j.Tenant, j.Priority), Cost: w.cost(&c)}
		l.waiters = append(l.waiters, w)
		u.assignLocked(rt.name)
	}
	return w
}

// isFull reports whether the line has no place for a tenant. It takes what the replicas' slots and
// queues would.
func (l *line) isFull(tenant string, replicas []replica, queue int) bool {
	limit := 0
	for i := range replicas {
		m := replicas[i].figures()
		limit += max(m.Slots+queue-m.Running-m.Queued, 0)
	}
	waiting := map[string]int{}
	for _, w := range l.waiters {
		waiting[w.job.Tenant]++
	}
	return len(l.waiters) >= limit && !fair.HasShare(waiting, tenant, limit)
}

func (u *Upstreams) assignIfDue(name string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if l := u.mu.lines[name]; l != nil && time.Since(l.assigned) >= assignEvery {
		u.assignLocked(name)
	}
}

// assignLocked goes through a line in the order of service. A request begins if its best replica is
// free; otherwise it counts as that replica's work for those behind it.
func (u *Upstreams) assignLocked(name string) {
	l := u.mu.lines[name]
	if l == nil {
		return
	}
	l.assigned = time.Now()
	sites, waiters, ahead := u.sites(), slices.Clone(l.waiters), map[member.ID]scheduler.Queue{}
	l.ahead = ahead
	for _, i := range l.order.Predict(l.tickets(), assignedMax) {
		w := waiters[i]
		w.route.refresh(sites)
		c, err := w.route.chooseLocked(w.job, ahead)
		switch {
		case err != nil: // a node that has begun to drain or pause still serves what came before
			w.begin(&w.latest)
		case ahead[c.Node].Requests == 0 && w.mayBegin(&c):
			l.order.Serve(l.tickets(), &w.ticket)
			w.begin(&c)
		default:
			q := ahead[c.Node]
			ahead[c.Node] = scheduler.Queue{Node: c.Node, Requests: q.Requests + 1, Tokens: q.Tokens + c.Compute}
			w.latest, w.ticket.Cost = c, w.cost(&c)
			continue
		}
		u.removeLocked(w)
	}
}

// cost is the request's work on the replica that has most of its prompt.
func (w *waiter) cost(c *choice) int { return max(w.job.Tokens-c.longest.tokens+w.job.Expected, 1) }

// mayBegin reports whether waiting any longer for the chosen replica would be of no use, or unfair.
func (w *waiter) mayBegin(c *choice) bool {
	r := c.replica
	if r == nil { // an engine's queue can make another client's request yield, which the line cannot
		otherClient := func(p *placement) bool { return p.call.Tenant != w.job.Tenant || p.call.Priority != w.job.Priority }
		return !c.Queued || slices.ContainsFunc(c.tally.active, otherClient)
	}
	remaining := r.tally.remaining(time.Now())
	fitsBatch := remaining+c.Compute <= batchTokens
	endsSoon := time.Until(r.tally.drained) <= sendLead && time.Since(r.tally.arrived) >= sendGap
	hasRoom := fitsBatch || endsSoon || r.tally.tokens() == 0
	if r.isMeasuring() || !hasRoom {
		return false
	}
	return !c.Queued || w.isOvertaken(r)
}

// isOvertaken reports whether a replica that other entry nodes use too has begun another request while
// this one waited. It then joins the owner's queue, where the requests of all nodes take turns.
func (w *waiter) isOvertaken(r *replica) bool {
	var current uint64
	if n := len(r.load.Prompts); n > 0 {
		current = r.load.Prompts[n-1]
	}
	first, waited := w.prompts[r.id()]
	if !waited {
		w.prompts[r.id()] = current
	}
	return waited && current != first && w.route.upstreams.workOfOthers(r.load).Requests > 0
}

func (w *waiter) begin(c *choice) {
	w.placement = w.route.reserveLocked(w.job, c)
	if held := time.Since(w.since); held >= assignEvery {
		w.placement.held = held
		w.placement.reason += fmt.Sprintf("; waited %.1f s for a free replica", held.Seconds())
	}
	close(w.done)
}

func (w *waiter) refuse(err error) {
	w.err = err
	close(w.done)
}

// dismiss refuses a waiter, unless it has been placed meanwhile.
func (u *Upstreams) dismiss(w *waiter, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if w.placement == nil && w.err == nil {
		w.refuse(err)
		u.removeLocked(w)
	}
}

func (u *Upstreams) removeLocked(w *waiter) {
	l := u.mu.lines[w.route.name]
	l.waiters = slices.DeleteFunc(l.waiters, func(other *waiter) bool { return other == w })
	if len(l.waiters) == 0 {
		delete(u.mu.lines, w.route.name)
	}
}

// held counts the requests that this node holds, by the replica that each waits for. Those that wait
// for tandem's own engines are under "".
func (u *Upstreams) held() map[member.ID]int {
	u.mu.Lock()
	defer u.mu.Unlock()
	counts := map[member.ID]int{}
	for _, l := range u.mu.lines {
		for _, w := range l.waiters {
			var id member.ID
			if r := w.latest.replica; r != nil {
				id = r.id()
			}
			counts[id]++
		}
	}
	return counts
}

// HeldForEngines is the number of requests that this node holds for tandem's own engines.
func (u *Upstreams) HeldForEngines() int { return u.held()[""] }

// refresh brings the offers up to date with the sites. An offer whose node has left takes no requests.
func (rt *Route) refresh(sites []*site) {
	for i := range rt.offers {
		o := &rt.offers[i]
		at := slices.IndexFunc(sites, func(s *site) bool { return s.node.ID == o.node.ID && s.Name == o.Name })
		if at >= 0 {
			*o = sites[at].offer(o.model.Name)
			continue
		}
		gone := *o.site
		gone.node.State, gone.own = member.Left, false
		o.site = &gone
	}
}
