package upstream

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/rpc"
	"tandem/node/internal/upstream/client"
	"tandem/scheduler"
)

// job is a request as the scheduler sees it.
type job struct {
	call  // its Upstream, Model, Cached and Extends are set by each placement
	marks []mark
}

// placement is one attempt at a job.
type placement struct {
	offer   *offer // nil: tandem's own engines
	call    call
	reason  string
	scores  []event.PlaceScore
	tally   *tally
	held    time.Duration // at this node
	tokens  int           // still to prefill
	pending []mark        // and their marks
	marks   []mark        // of the whole prompt
}

// replica is an offer with what is known of it now.
type replica struct {
	offer
	tally *tally
	load  contract.UpstreamLoad
	known scheduler.Node
	queue scheduler.Queue
}

// figures is the scheduler's view of the replica.
func (r *replica) figures() *scheduler.Model { return &r.known.Models[0] }

// replicasLocked describes the offers. ahead is the work that this node holds for each.
func (rt *Route) replicasLocked(ahead map[member.ID]scheduler.Queue) []replica {
	u, now := rt.upstreams, time.Now()
	replicas := make([]replica, len(rt.offers))
	for i, o := range rt.offers {
		t, load := u.tallyLocked(o.id(), o.Since), u.load(o.site, o.model.Name)
		replicas[i] = replica{offer: o, tally: t, load: load, known: u.candidate(rt.name, o, t, load)}
	}
	assumeBest(nodesOf(replicas))
	for i := range replicas {
		r := &replicas[i]
		r.queue = r.tally.queue(now)
		r.queue.Node, r.queue.Requests = r.id(), ahead[r.id()].Requests
		r.queue.Tokens += ahead[r.id()].Tokens
	}
	return replicas
}

// nodesOf returns the replicas for the scheduler. The nodes share their Models with them.
func nodesOf(replicas []replica) []scheduler.Node {
	nodes := make([]scheduler.Node, len(replicas))
	for i := range replicas {
		nodes[i] = replicas[i].known
	}
	return nodes
}

// choice is the scheduler's decision for a job, before anything is reserved.
type choice struct {
	scheduler.Decision
	replicas []replica
	replica  *replica // nil: tandem's own engines
	tally    *tally
	prefix   mark // the longest that the chosen one has
	longest  mark // that any has
}

// chooseLocked asks the scheduler.
func (rt *Route) chooseLocked(j *job, ahead map[member.ID]scheduler.Queue) (choice, error) {
	u := rt.upstreams
	c := choice{replicas: rt.replicasLocked(ahead)}
	r := scheduler.Request{Model: rt.name, Tokens: max(j.Tokens, 1), BlockTokens: 1, Expected: j.Expected, Pooled: j.Op == opEmbed, Keyed: j.Tenant != ""}
	holding := func(id member.ID, m mark) scheduler.Holding {
		if m.tokens > c.longest.tokens {
			c.longest = m
		}
		return scheduler.Holding{Node: id, Run: m.tokens, Resident: m.tokens}
	}
	prefixes, byCost := make([]mark, len(c.replicas)), u.fleet.Router.PlacesLate()
	popular := u.mu.branches.popular(j.marks)
	for i := range c.replicas {
		one := &c.replicas[i]
		one.queue.Popular = popular.tokens
		prefixes[i] = one.tally.prefixes.longest(j.marks, one.load.Prompts)
		if !byCost {
			one.figures().Routed = one.tally.routed(j.marks)
		}
		r.Holdings, r.Queues = append(r.Holdings, holding(one.id(), prefixes[i])), append(r.Queues, one.queue)
	}
	r.Exclude = rt.measuring(c.replicas)
	if rt.native != nil {
		c.tally = u.tallyLocked(member.ID(rt.name), time.Time{})
		c.prefix = c.tally.prefixes.longest(j.marks, nil)
		for _, q := range ahead { // for an offer, the earlier entry counts
			r.Queues = append(r.Queues, q)
		}
	}
	var err error
	c.Decision, err = u.fleet.Router.PlaceUpstream(nodesOf(c.replicas), rt.native, holding("", c.prefix), r)
	if err != nil && rt.native == nil { // else the request's own tokens decide
		return c, rpc.Refusal(rt.name, err)
	}
	if i := slices.IndexFunc(c.replicas, func(one replica) bool { return one.id() == c.Node }); i >= 0 {
		c.replica, c.tally, c.prefix = &c.replicas[i], c.replicas[i].tally, prefixes[i]
	}
	return c, nil
}

// reserveLocked counts a job as load of its choice until finish.
func (rt *Route) reserveLocked(j *job, c *choice) *placement {
	p := &placement{call: j.call, marks: j.marks, tally: c.tally, reason: c.Reason, scores: rt.upstreams.fleet.Router.NamedScores(c.Scores)}
	for _, o := range rt.offers {
		if k := slices.IndexFunc(c.Scores, func(s scheduler.Score) bool { return s.Node == o.id() }); k >= 0 {
			p.scores[k].Node = o.label()
		}
	}
	rate := 0.0
	if r := c.replica; r != nil {
		p.offer, rate = &r.offer, r.figures().PrefillRate.Value
		p.call.Upstream, p.call.Model, p.call.Cached, p.call.Extends = r.Name, r.model.Name, c.prefix.tokens, c.prefix.hash
	}
	p.tokens, p.pending = j.Tokens-c.prefix.tokens, j.marks[slices.Index(j.marks, c.prefix)+1:]
	c.tally.begin(p, rate)
	c.tally.prefixes.add(j.marks)
	rt.upstreams.mu.branches.add(c.longest)
	if j.Op == opGenerate && rt.upstreams.fleet.Router.PlacesLate() {
		rt.probeLocked(c)
	}
	return p
}

// candidate is an offer in terms of the scheduler. Its context is left to the server, which has
// the tokenizer. A server that is down stays the last resort, since a request makes its owner check.
func (u *Upstreams) candidate(name string, o offer, t *tally, load contract.UpstreamLoad) scheduler.Node {
	others, slots := u.workOfOthers(load), max(o.model.Slots, 1)
	requests := len(t.active) + others.Requests
	m := scheduler.Model{Name: name, Ready: true, Slots: slots, Running: min(requests, slots), Queued: max(requests-slots, 0),
		QueueMax: load.QueueMax, Waiting: t.tokens() + others.Tokens, PrefillRate: scheduler.Figure{Value: load.PrefillRate}, SlotMs: scheduler.Figure{Value: load.SlotMs},
		Faults: scheduler.Faults{Count: t.faults, Age: time.Since(t.failed)}}
	if load.TokenMs > 0 {
		m.Decode = []scheduler.Pace{{Streams: 1, Ms: load.TokenMs}, {Streams: 2, Ms: load.TokenMs * slowdown(client.Kind(o.Kind), 2)}}
	}
	if o.listed && !o.model.Loaded && requests == 0 {
		m.LoadMs = scheduler.EstimatedLoadMs(o.model.Size)
	}
	n := scheduler.Node{ID: o.id(), Name: o.label(), State: o.node.State, Upstream: true, Models: []scheduler.Model{m},
		WakeMs: o.asleep.WakeMs, Mark: o.asleep.Mark, GoodAge: o.asleep.Mark.Age}
	if age := max(time.Since(o.Since), 0); o.Problem != "" || !o.listed {
		n.Mark, n.GoodAge = scheduler.Mark{Kind: scheduler.Refused, Age: age, Term: age + idleCheck}, age
	}
	return n
}

// workOfOthers sums what other entry nodes have sent to a server.
func (u *Upstreams) workOfOthers(load contract.UpstreamLoad) (sum contract.UpstreamWork) {
	for entry, w := range load.Work {
		if entry != u.env.ID {
			sum.Requests += w.Requests
			sum.Tokens += w.Tokens
		}
	}
	return sum
}

// assumeBest gives a server that was never measured the best speeds of the others. Only requests
// measure a server, and the scheduler avoids one whose speeds are unknown.
func assumeBest(servers []scheduler.Node) {
	var best scheduler.Model
	for _, s := range servers {
		m := &s.Models[0]
		best.PrefillRate.Value = max(best.PrefillRate.Value, m.PrefillRate.Value)
		if m.Decode != nil && (best.Decode == nil || m.Decode[0].Ms < best.Decode[0].Ms) {
			best.Decode = m.Decode
		}
	}
	for _, s := range servers {
		m := &s.Models[0]
		if m.PrefillRate.Value = cmp.Or(m.PrefillRate.Value, best.PrefillRate.Value); m.Decode == nil {
			m.Decode = best.Decode
		}
	}
}

// prefilled notes the first output of a placement.
func (rt *Route) prefilled(p *placement) {
	u := rt.upstreams
	u.mu.Lock()
	defer u.mu.Unlock()
	p.tally.prefilled(p)
	u.assignLocked(rt.name)
}

// finish ends the reservation of a placement.
func (rt *Route) finish(p *placement, err error) {
	u := rt.upstreams
	u.mu.Lock()
	defer u.mu.Unlock()
	p.tally.end(p, err)
	u.assignLocked(rt.name)
}

// try places a job until an attempt succeeds, or fails in a way that no other place would change.
// Before it is placed again, again may rewrite the job and the route, or refuse.
func (rt *Route) try(ctx context.Context, j *job, attempt func(*placement) error, again func() bool) error {
	failure, reconnected := rt.err, false
	for rt.err == nil && (len(rt.offers) > 0 || rt.native != nil) {
		p, err := rt.place(ctx, j)
		if err != nil {
			return cause(ctx, cmp.Or(failure, err))
		}
		err = attempt(p)
		if ctx.Err() != nil {
			rt.finish(p, context.Canceled)
			return cause(ctx, err)
		}
		rt.finish(p, err)
		if !elsewhere(err) {
			return err
		}
		switch failure = err; {
		case p.offer == nil:
			rt.native = nil
		case client.HasCode(err, client.CodeUnreachable) && !reconnected: // only the connection may be gone
			reconnected = true
		default:
			rt.offers = slices.DeleteFunc(slices.Clone(rt.offers), func(o offer) bool {
				noLonger := rpc.ExceedsContext(err) && 0 < o.model.ContextLength && o.model.ContextLength <= p.offer.model.ContextLength
				return o.id() == p.offer.id() || noLonger
			})
		}
		if p.offer != nil && rpc.Retryable(err) {
			rt.upstreams.env.Events.Emit(event.RequestRefused{Node: p.offer.label(), Reason: codeOf(err)})
		}
		if again != nil && !again() {
			break
		}
	}
	return failure
}

// elsewhere reports whether another replica might not fail with err.
func elsewhere(err error) bool {
	e, ok := errors.AsType[*contract.Error](err)
	return ok && (rpc.Retryable(e) || rpc.ExceedsContext(e) || e.Status == http.StatusNotFound || e.Code == client.CodeUnsupported)
}

// codeOf describes an error for the log. Its message may quote the request.
func codeOf(err error) string { return rpc.AsAPIError("", err).Code }
