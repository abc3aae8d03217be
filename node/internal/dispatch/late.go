package dispatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/fair"
	"tandem/node/internal/fleet"
	"tandem/node/internal/runner"
	"tandem/scheduler"
)

// A request that finds all slots of its node taken joins the engine's queue, where keys take turns
// and priorities hold. Until it gets a slot it is not accepted, and that node may return it to the
// entry node with the name of a better one.
const (
	// movesMax bounds how often one request changes its queue.
	movesMax = 3
	// reviewEvery is the pause between two reviews of a queue, and settleTime that after a move, which
	// the other node's report has to show first.
	reviewEvery = fleet.ReportInterval / 2
	settleTime  = 2 * fleet.ReportInterval
	// reviewedMax is how many requests from the head of a queue a review considers.
	reviewedMax = 16
)

// requeued is the error of a request that was taken out of a queue for a better node.
type requeued struct{ to member.ID }

func (e *requeued) Error() string { return "the request moves to node " + e.to.Short() }

// waitingRooms has the movable requests in the queues of this node's engines, by runner.Target.Key.
type waitingRooms struct {
	mu    sync.Mutex
	rooms map[string]*waitingRoom
}

type waitingRoom struct {
	waiters  []*waiter // oldest first
	turnover fleet.Turnover
	due      time.Time // of the next review
}

type waiter struct {
	*movable
	ticket  fair.Ticket
	tokens  int         // of the prompt that this node has to compute
	exclude []member.ID // nodes that lack what it requires
	to      member.ID   // set by the review that withdrew it
}

// awaitSlot waits until a sequence has a slot or has ended, and returns nil. If it is withdrawn for
// a better node first, the error is a *requeued.
func (dp *Dispatcher) awaitSlot(ctx context.Context, s *movable, stats engine.Stats) error {
	hasRows := stats.KVPool == 0 || len(s.request.Tokens) <= stats.KVFree
	if stats.Running+stats.Queued <= stats.Slots && hasRows || s.loaded.Pipeline != nil {
		return nil
	}
	incapable, _ := dp.incapable(&Handle{model: s.model, Requires: requires(s.request)}) // this node is capable
	outdated, _ := dp.fleet.Outdated(s.model, requires(s.request))
	w := &waiter{movable: s, exclude: slices.Concat(incapable, outdated)}
	w.ticket = fair.Ticket{Client: fair.NewClient(s.request.Salt, s.request.Priority)}
	w.ticket.Cost, w.tokens = s.Backlog()
	dp.waiting.enter(w)
	review := time.NewTicker(reviewEvery)
	defer review.Stop()
	for waits := true; waits; {
		select {
		case <-review.C:
			dp.review(s.model)
		case <-s.Seated():
			waits = false
		case <-s.Done():
			waits = false
		case <-ctx.Done():
			waits = false
		}
	}
	if to := dp.waiting.leave(w); to != "" {
		return &requeued{to}
	}
	return nil
}

func (rs *waitingRooms) enter(w *waiter) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.rooms == nil {
		rs.rooms = map[string]*waitingRoom{}
	}
	key := w.model.Key()
	if rs.rooms[key] == nil {
		rs.rooms[key] = &waitingRoom{}
	}
	rs.rooms[key].waiters = append(rs.rooms[key].waiters, w)
}

// leave returns the node for which w was withdrawn, or "".
func (rs *waitingRooms) leave(w *waiter) member.ID {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	room := rs.rooms[w.model.Key()]
	room.waiters = slices.DeleteFunc(room.waiters, func(other *waiter) bool { return other == w })
	if len(room.waiters) == 0 {
		delete(rs.rooms, w.model.Key())
	}
	return w.to
}

// review withdraws the requests that another node would serve sooner. It offers the free slots in
// the order of the queue. Only a waiter may call it.
func (dp *Dispatcher) review(m runner.Target) {
	dp.waiting.mu.Lock()
	defer dp.waiting.mu.Unlock()
	room, now := dp.waiting.rooms[m.Key()], time.Now()
	if now.Before(room.due) {
		return
	}
	room.due = now.Add(reviewEvery / 2) // the waiters' tickers are not aligned
	stalls, open := dp.fleet.Router.Stalls(m, &room.turnover)
	if !open {
		return
	}
	queues := make([]scheduler.Queue, 0, len(stalls))
	for id, stalled := range stalls {
		queues = append(queues, scheduler.Queue{Node: id, Stalled: stalled})
	}
	count := func(node member.ID, requests, tokens int) {
		if i := slices.IndexFunc(queues, func(q scheduler.Queue) bool { return q.Node == node }); i >= 0 {
			queues[i].Requests += requests
			queues[i].Tokens += tokens
		}
	}
	self, tickets := member.ID(dp.env.ID), make([]*fair.Ticket, len(room.waiters))
	for i, w := range room.waiters {
		tickets[i] = &w.ticket
		count(self, -1, -w.tokens)
	}
	for _, i := range new(fair.Order).Predict(tickets, reviewedMax) {
		w := room.waiters[i]
		to := dp.fleet.Router.Move(m, fleet.Queued{Tokens: len(w.request.Tokens), Limit: w.request.MaxTokens, Blocks: w.blocks, Exclude: w.exclude, Queues: queues})
		if to == "" || !w.Withdraw() {
			count(self, 1, w.tokens)
			continue
		}
		w.to, room.due = to, now.Add(settleTime)
		count(to, 1, len(w.request.Tokens))
	}
}

// journey is the entry node's record of the queues that a request has left.
type journey struct {
	began time.Time
	moves int
	from  string    // the node that it left last
	to    member.ID // the node that was named for it, until that is tried
}

// mayMove reports whether the request could yet leave the queue of the next node. The choices and
// prompts of one request are admitted in turn, so none of several can wait.
func (j *journey) mayMove(dp *Dispatcher, u *Handle, choices int) bool {
	hasAlternative := !u.trial && dp.othersServe(u.model)
	return choices == 1 && j.moves < movesMax && hasAlternative && dp.fleet.Router.PlacesLate()
}

// left notes the error of an attempt, and reports whether it is a move.
func (j *journey) left(place *Placement, err error) bool {
	move, ok := errors.AsType[*requeued](err)
	if ok {
		j.moves++
		j.from, j.to = place.Decode, move.to
	}
	return ok
}

// place calls choose for the named node alone, and if that does not take the request, for all.
func (j *journey) place(dp *Dispatcher, refused []member.ID, choose func(exclude []member.ID) (Placement, error)) (Placement, error) {
	to := j.to
	j.to = ""
	if to != "" {
		if p, err := choose(slices.Concat(refused, dp.fleet.AllBut(to))); err == nil {
			p.Reason, p.expectedKV = p.Decode+": shorter queue", "" // the scheduler was given no choice
			return j.explain(p), nil
		}
	}
	p, err := choose(refused)
	return j.explain(p), err
}

// explain adds the time in earlier queues to a placement.
func (j *journey) explain(p Placement) Placement {
	if j.moves > 0 {
		p.queued = time.Since(j.began)
		p.Reason += fmt.Sprintf("; moved after %.1f s in the queue of %s", p.queued.Seconds(), j.from)
		p.EstimateMs += float64(p.queued.Milliseconds())
	}
	return p
}
