package quorum

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
	"tandem/internal/activity"
)

// While the cluster rests, the leader sends few heartbeats and gossip alone detects failures. A
// change of membership ends the rest, and Raft's own timeouts apply again. Safety does not depend on
// any of this: an entry commits only on real responses.
//
// These times are multiples of Config.Heartbeat.
const (
	restGrace    = 2   // for all nodes to learn that the rest has begun or ended
	restBeat     = 30  // between heartbeats
	restPatience = 120 // a follower's timeout
	absentRetry  = 10  // between attempts to reach a follower that gossip does not see
)

// pace lengthens the election timeout of a follower at rest.
func (q *Quorum) pace(k *core, now time.Time) {
	s, leader, current := q.cfg.Activity.State(), k.leader(), k.raft.ReloadableConfig()
	follows := leader != q.cfg.Self && here(q.rec.members, leader)
	waking := current.HeartbeatTimeout > q.cfg.Heartbeat && now.Sub(s.Since) < restGrace*q.cfg.Heartbeat
	timeout := q.cfg.Heartbeat
	if follows && (s.Resting || waking) {
		timeout *= restPatience
	}
	if timeout == current.HeartbeatTimeout {
		return
	}
	current.HeartbeatTimeout, current.ElectionTimeout = timeout, timeout
	if err := k.raft.ReloadConfig(current); err != nil {
		q.logger.Warn("cannot change the election timeout", "timeout", timeout, "error", err)
	}
}

// restingTransport holds back a leader's periodic messages at rest. Raft cannot lengthen its commit
// timeout or its lease while it runs, so the goroutines that send them block here.
type restingTransport struct {
	*raft.NetworkTransport
	ctx context.Context // ends with the core
	cfg Config

	replicates func(to raft.ServerID, term uint64) bool // this node still leads in that term, and lists that node
}

// rests reports whether all nodes have had time to learn of the rest.
func (t *restingTransport) rests(s activity.State) bool {
	return s.Resting && time.Since(s.Since) >= restGrace*t.cfg.Heartbeat
}

// park waits for up to period, and reports whether the cluster rested until then. It wakes with a
// round of gossip.
func (t *restingTransport) park(period time.Duration) bool {
	s := t.cfg.Activity.State()
	if !t.rests(s) {
		return false
	}
	timer := time.NewTimer(t.cfg.Activity.UntilPhase(period))
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-s.Changed:
	case <-t.ctx.Done():
	}
	return false
}

// AppendEntries implements raft.Transport.
func (t *restingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	isHeartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0 && req.LeaderCommitIndex == 0
	if isHeartbeat {
		t.park(restBeat * t.cfg.Heartbeat)
	}
	err := t.NetworkTransport.AppendEntries(id, to, req, resp)
	for delay := t.cfg.tick(); !isHeartbeat && errors.Is(err, errAbsent) && t.awaitReturn(id, req.Term, delay); delay = min(2*delay, absentRetry*t.cfg.Heartbeat) {
		err = t.NetworkTransport.AppendEntries(id, to, req, resp)
	}
	if err != nil && here(t.cfg.membersByID(), member.ID(id)) { // a failure that gossip does not see
		t.cfg.Activity.Touch()
	}
	return err
}

// awaitReturn waits for a delay or until gossip sees an absent follower again, and reports whether
// to retry. Raft's own backoff grows to ten seconds and cannot be interrupted, which would leave a
// follower that has returned without the changes that are waiting for it.
func (t *restingTransport) awaitReturn(id raft.ServerID, term uint64, delay time.Duration) bool {
	ticker := t.cfg.Activity.NewTicker(t.cfg.tick())
	defer ticker.Stop()
	for begin := time.Now(); time.Since(begin) < delay && !here(t.cfg.membersByID(), member.ID(id)); {
		select {
		case <-ticker.C:
		case <-t.ctx.Done():
			return false
		}
	}
	return t.ctx.Err() == nil && t.replicates(id, term)
}

// AppendEntriesPipeline implements raft.Transport.
func (t *restingTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	return &restingPipeline{transport: t, id: id, to: to, done: make(chan raft.AppendFuture)}, nil
}

// restingPipeline replicates to one follower, one request at a time. At rest it repeats the last
// response instead of the last request, which renews the leader's lease.
type restingPipeline struct {
	transport *restingTransport
	id        raft.ServerID
	to        raft.ServerAddress
	done      chan raft.AppendFuture // Raft reads it up to the first refusal
	last      *exchange
}

var errRefusedEntries = errors.New("the follower has refused earlier entries")

// AppendEntries implements raft.AppendPipeline.
func (p *restingPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.last != nil && (!p.last.resp.Success || p.last.resp.Term > p.last.req.Term) {
		return nil, errRefusedEntries
	}
	cfg := p.transport.cfg
	resting := p.last.repeatedBy(req) && p.transport.rests(cfg.Activity.State())
	for resting {
		p.done <- p.last
		resting = p.transport.park(cfg.Heartbeat / 2)
	}
	start := time.Now()
	if err := p.transport.NetworkTransport.AppendEntries(p.id, p.to, req, resp); err != nil {
		return nil, err
	}
	p.last = &exchange{start, req, resp}
	p.done <- p.last
	return p.last, nil
}

// Consumer implements raft.AppendPipeline.
func (p *restingPipeline) Consumer() <-chan raft.AppendFuture { return p.done }

// Close implements raft.AppendPipeline.
func (p *restingPipeline) Close() error { return nil }

// exchange is a raft.AppendFuture that has completed.
type exchange struct {
	start time.Time
	req   *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
}

// repeatedBy reports whether req would tell the follower nothing new.
func (e *exchange) repeatedBy(req *raft.AppendEntriesRequest) bool {
	return e != nil && len(e.req.Entries)+len(req.Entries) == 0 && e.req.Term == req.Term &&
		e.req.PrevLogEntry == req.PrevLogEntry && e.req.LeaderCommitIndex == req.LeaderCommitIndex
}

func (e *exchange) Error() error                          { return nil }
func (e *exchange) Start() time.Time                      { return e.start }
func (e *exchange) Request() *raft.AppendEntriesRequest   { return e.req }
func (e *exchange) Response() *raft.AppendEntriesResponse { return e.resp }
