package routing

import (
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/fair"
	"tandem/scheduler"
)

// Requests wait in one of two ways. An engine queues them itself, and gives one back for a better
// node. A request that was sent to an upstream server cannot be taken back, so the entry node holds it
// until its best replica can begin with it.
const (
	// MovesMax bounds how often one request changes its queue.
	MovesMax = 3
	// QueuedEvery is the pause between two reviews of an engine's queue: half of that between two load
	// reports. SettleTime is the pause after a move, which the other node's report has to show first.
	QueuedEvery = 100 * time.Millisecond
	SettleTime  = 400 * time.Millisecond
	// HeldEvery is how often held requests are reviewed without an event, for the reports of other nodes
	// and the estimated progress of prefill.
	HeldEvery = 50 * time.Millisecond

	// How many requests from the head of a line a review considers.
	queuedReviewed = 16
	heldReviewed   = 32
	// heldPatience lets short prompts pass a long one for longer than in an engine's queue, because they
	// cannot share the server with it.
	heldPatience = 4
)

// Waiter is what a Line knows of a request. The caller's own type embeds it.
type Waiter struct {
	Ticket fair.Ticket
	Tokens int // that the engine in whose queue it is would compute; 0 if it is held
}

func (w *Waiter) waiter() *Waiter { return w }

// Waiting is a pointer to a type that embeds Waiter.
type Waiting interface {
	comparable
	waiter() *Waiter
}

// Line has the waiting requests for one model on one node.
type Line[W Waiting] struct {
	Waiters []W // oldest first

	watch Watch
	order fair.Order
	due   time.Time
	ahead Ahead
}

// NewQueued returns the line of the requests that may leave the queue of an engine.
func NewQueued[W Waiting](home member.ID, now time.Time) *Line[W] {
	return &Line[W]{watch: Watch{home: home, opened: now, looked: now}}
}

// NewHeld returns the line of the requests that an entry node holds.
func NewHeld[W Waiting]() *Line[W] { return &Line[W]{order: fair.Order{Patience: heldPatience}} }

func (l *Line[W]) holds() bool { return l.watch.home == "" }

// Add appends a request.
func (l *Line[W]) Add(w W) { l.Waiters = append(l.Waiters, w) }

// Remove removes a request, if it is there.
func (l *Line[W]) Remove(w W) {
	l.Waiters = slices.DeleteFunc(l.Waiters, func(other W) bool { return other == w })
}

// Due reports whether it is time for a review that no event has caused.
func (l *Line[W]) Due(now time.Time) bool { return !now.Before(l.due) }

// Look begins the review of an engine's queue, and returns what Table.Stalls needs.
func (l *Line[W]) Look(now time.Time) Watch {
	before := l.watch
	l.watch.looked = now
	l.due = now.Add(QueuedEvery / 2) // each waiter has a ticker, and they are not aligned
	return before
}

// Ahead is the work for which each replica was waited for at the end of the last review.
func (l *Line[W]) Ahead() Ahead { return l.ahead }

// Ahead has, for each replica, the work that will get there before some request.
type Ahead []scheduler.Queue

// Of returns the entry of a node, or an empty one.
func (a Ahead) Of(node member.ID) scheduler.Queue {
	if i := a.find(node); i >= 0 {
		return a[i]
	}
	return scheduler.Queue{Node: node}
}

func (a Ahead) find(node member.ID) int {
	return slices.IndexFunc(a, func(q scheduler.Queue) bool { return q.Node == node })
}

func (a *Ahead) add(node member.ID, requests, tokens int) {
	i := a.find(node)
	if i < 0 {
		i = len(*a)
		*a = append(*a, scheduler.Queue{Node: node})
	}
	(*a)[i].Requests += requests
	(*a)[i].Tokens += tokens
}

// Choice is the best replica for a waiting request.
type Choice struct {
	Node   member.ID // for a queued request, "" if none is better than its own
	Tokens int       // that it would compute there

	// The rest is for held requests.
	Free  bool // the replica could begin with it now
	Final bool // it has no other choice left, so it does not wait for those before it
	Cost  int  // its ticket's, if it goes on waiting
}

// Action is what should become of a waiting request.
type Action uint8

// The actions.
const (
	Wait  Action = iota
	Begin        // on the node, for a held request
	Move         // to the node, for a queued request
)

// Driver connects a review to the scheduler and to the requests.
type Driver[W Waiting] interface {
	// Choose asks the scheduler, for a request that comes after the work in ahead.
	Choose(w W, ahead Ahead) Choice
	// CarryOut begins or moves the request of the last Choose. It returns false if that is too late.
	CarryOut(w W, action Action, node member.ID) bool
}

// Review goes through the line in the order of service, and removes the requests that begin or move.
// One that goes on waiting counts as its replica's work for those behind it. stalls are those of
// Table.Stalls for an engine's queue, and nil for held requests.
func (l *Line[W]) Review(stalls []scheduler.Queue, d Driver[W], now time.Time) {
	l.ahead = slices.Clone(stalls)
	reviewed := heldReviewed
	if l.holds() {
		l.due = now.Add(HeldEvery)
	} else {
		reviewed = queuedReviewed
		for _, w := range l.Waiters { // the engine's report counts them all
			l.ahead.add(l.watch.home, -1, -w.waiter().Tokens)
		}
	}
	waiters := slices.Clone(l.Waiters)
	for _, i := range l.order.Predict(l.tickets(), reviewed) {
		w := waiters[i]
		c := d.Choose(w, l.ahead)
		action := l.actionFor(c)
		if action != Wait && !d.CarryOut(w, action, c.Node) {
			action = Wait
		}
		l.note(w, action, c, now)
	}
}

func (l *Line[W]) actionFor(c Choice) Action {
	switch {
	case !l.holds() && c.Node != "":
		return Move
	case l.holds() && (c.Final || c.Free && l.ahead.Of(c.Node).Requests == 0):
		return Begin
	}
	return Wait
}

// note records what has become of a request.
func (l *Line[W]) note(w W, action Action, c Choice, now time.Time) {
	switch {
	case action == Begin:
		l.order.Serve(l.tickets(), &w.waiter().Ticket)
		l.Remove(w)
	case action == Move:
		l.ahead.add(c.Node, 1, c.Tokens)
		l.due = now.Add(SettleTime)
		l.Remove(w)
	case l.holds():
		l.ahead.add(c.Node, 1, c.Tokens)
		w.waiter().Ticket.Cost = c.Cost
	default:
		l.ahead.add(l.watch.home, 1, w.waiter().Tokens)
	}
}

func (l *Line[W]) tickets() []*fair.Ticket {
	tickets := make([]*fair.Ticket, len(l.Waiters))
	for i, w := range l.Waiters {
		tickets[i] = &w.waiter().Ticket
	}
	return tickets
}

// HeldCost is the cost of a held request's ticket: its work on the replica that has most of its prompt.
func HeldCost(promptTokens int, longest Mark, expected int) int {
	return max(promptTokens-longest.Tokens+expected, 1)
}
