package upstream

import (
	"cmp"
	"context"
	"errors"
	"maps"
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

// historiesMax is how many histories there may be before the unused ones are dropped.
const historiesMax = 256

// history is what this node knows from its own requests to an offer. Upstreams.mu guards it.
type history struct {
	since    time.Time // of the server's state; a server that was down has lost its cache
	prefixes prefixes
	work     contract.UpstreamWork
	faults   int // in a row
	failed   time.Time
}

func (u *Upstreams) historyLocked(id member.ID, since time.Time) *history {
	h := u.mu.histories[id]
	if h == nil {
		h = &history{since: since}
		u.mu.histories[id] = h
	}
	if since.After(h.since) {
		*h = history{since: since, work: h.work}
	}
	return h
}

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
	history *history
	tokens  int    // still to prefill
	pending []mark // and their marks
}

// place asks the scheduler, and reserves its choice until finish.
func (rt *Route) place(j *job) (*placement, error) {
	u := rt.upstreams
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.mu.histories) > historiesMax {
		maps.DeleteFunc(u.mu.histories, func(_ member.ID, h *history) bool { return h.work.Requests == 0 })
	}
	r := scheduler.Request{Model: rt.name, Tokens: max(j.Tokens, 1), BlockTokens: 1, Expected: j.Expected, Pooled: j.Op == opEmbed, Keyed: j.Tenant != ""}
	holding := func(id member.ID, m mark) scheduler.Holding {
		return scheduler.Holding{Node: id, Run: m.tokens, Resident: m.tokens}
	}
	servers, known := make([]scheduler.Node, len(rt.offers)), make([]mark, len(rt.offers))
	for i, o := range rt.offers {
		h, load := u.historyLocked(o.id(), o.Since), u.load(o.site, o.model.Name)
		servers[i], known[i] = u.candidate(rt.name, o, h, load), h.prefixes.longest(j.marks, load.Prompts)
		r.Holdings = append(r.Holdings, holding(o.id(), known[i]))
	}
	assumeBest(servers)
	p, prefix := &placement{call: j.call}, mark{}
	if rt.native != nil {
		p.history = u.historyLocked(member.ID(rt.name), time.Time{})
		prefix = p.history.prefixes.longest(j.marks, nil)
	}
	d, err := u.fleet.Router.PlaceUpstream(servers, rt.native, holding("", prefix), r)
	if err != nil && rt.native == nil { // else the request's own tokens decide
		return nil, rpc.Refusal(rt.name, err)
	}
	p.reason, p.scores = d.Reason, u.fleet.Router.NamedScores(d.Scores)
	for i, o := range rt.offers {
		if k := slices.IndexFunc(d.Scores, func(s scheduler.Score) bool { return s.Node == o.id() }); k >= 0 {
			p.scores[k].Node = o.label()
		}
		if o.id() == d.Node {
			p.offer, p.history, prefix = &o, u.mu.histories[o.id()], known[i]
			p.call.Upstream, p.call.Model, p.call.Cached, p.call.Extends = o.Name, o.model.Name, prefix.tokens, prefix.hash
		}
	}
	p.tokens, p.pending = j.Tokens-prefix.tokens, j.marks[slices.Index(j.marks, prefix)+1:]
	p.history.work.Requests++
	p.history.work.Tokens += p.tokens
	p.history.prefixes.add(j.marks)
	return p, nil
}

// candidate is an offer in terms of the scheduler. Its context is left to the server, which has
// the tokenizer. A server that is down stays the last resort, since a request makes its owner check.
func (u *Upstreams) candidate(name string, o offer, h *history, load contract.UpstreamLoad) scheduler.Node {
	work, slots := h.work, max(o.model.Slots, 1)
	for entry, w := range load.Work {
		if entry != u.env.ID {
			work.Requests, work.Tokens = work.Requests+w.Requests, work.Tokens+w.Tokens
		}
	}
	m := scheduler.Model{Name: name, Ready: true, Slots: slots, Running: min(work.Requests, slots), Queued: max(work.Requests-slots, 0),
		QueueMax: load.QueueMax, Waiting: work.Tokens, PrefillRate: scheduler.Figure{Value: load.PrefillRate}, SlotMs: scheduler.Figure{Value: load.SlotMs},
		Faults: scheduler.Faults{Count: h.faults, Age: time.Since(h.failed)}}
	if load.TokenMs > 0 {
		m.Decode = []scheduler.Pace{{Streams: 1, Ms: load.TokenMs}, {Streams: 2, Ms: load.TokenMs * slowdown(client.Kind(o.Kind), 2)}}
	}
	if o.listed && !o.model.Loaded && work.Requests == 0 {
		m.LoadMs = scheduler.EstimatedLoadMs(o.model.Size)
	}
	n := scheduler.Node{ID: o.id(), Name: o.label(), State: o.node.State, Upstream: true, Models: []scheduler.Model{m},
		WakeMs: o.asleep.WakeMs, Mark: o.asleep.Mark, GoodAge: o.asleep.Mark.Age}
	if age := max(time.Since(o.Since), 0); o.Problem != "" || !o.listed {
		n.Mark, n.GoodAge = scheduler.Mark{Kind: scheduler.Refused, Age: age, Term: age + idleCheck}, age
	}
	return n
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
func (u *Upstreams) prefilled(p *placement) {
	u.mu.Lock()
	defer u.mu.Unlock()
	p.history.work.Tokens -= p.tokens
	p.tokens, p.pending = 0, nil
}

// finish ends the reservation of a placement.
func (u *Upstreams) finish(p *placement, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	h := p.history
	h.work.Requests, h.work.Tokens = h.work.Requests-1, h.work.Tokens-p.tokens
	h.prefixes.remove(p.pending) // they never reached its cache
	if e, ok := errors.AsType[*contract.Error](err); err == nil {
		h.faults = 0
	} else if ok && e.Status >= http.StatusInternalServerError && !(scheduler.Faults{Count: h.faults, Age: time.Since(h.failed)}).Paused() {
		h.faults, h.failed = h.faults+1, time.Now()
	}
}

// try places a job until an attempt succeeds, or fails in a way that no other place would change.
// Before it is placed again, again may rewrite the job and the route, or refuse.
func (rt *Route) try(ctx context.Context, j *job, attempt func(*placement) error, again func() bool) error {
	failure, reconnected := rt.err, false
	for rt.err == nil && (len(rt.offers) > 0 || rt.native != nil) {
		p, err := rt.place(j)
		if err != nil {
			return cmp.Or(failure, err)
		}
		err = attempt(p)
		if ctx.Err() != nil {
			rt.upstreams.finish(p, context.Canceled)
			return cause(ctx, err)
		}
		rt.upstreams.finish(p, err)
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
