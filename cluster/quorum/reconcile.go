package quorum

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

// reconciler is what the goroutine that reconciles knows. Nobody else touches it.
type reconciler struct {
	members map[member.ID]member.Member
	gone    map[member.ID]time.Time // since when a node has not been here, by our clock
	failed  map[member.ID]bool      // absent nodes that gossip last saw as failed, not stopped
	peers   map[member.ID]*peer
	waits   time.Time // since when all that were heard wait to be let in
	leader  member.ID // that was last told of in the log
	why     string    // there is no leader, as last told of
	vacancy vacancy
}

// peer is what was heard of a node.
type peer struct {
	card    card
	heard   time.Time
	asked   time.Time
	started time.Time // of the member when it was asked
	asking  chan struct{}
}

func newReconciler() *reconciler {
	return &reconciler{gone: map[member.ID]time.Time{}, failed: map[member.ID]bool{}, peers: map[member.ID]*peer{}, waits: time.Now()}
}

// reconcile makes membership follow gossip and identity follow what is met, until
// Close.
func (q *Quorum) reconcile() {
	ticker := q.cfg.Activity.NewTicker(q.cfg.tick())
	defer ticker.Stop()
	changed := q.cfg.Activity.State().Changed
	for {
		select {
		case <-q.ctx.Done():
			return
		case <-ticker.C:
		case <-changed:
			s := q.cfg.Activity.State()
			if changed = s.Changed; !s.Resting {
				continue // the next tick is soon enough
			}
		case <-q.wake:
		case c := <-q.heard:
			q.meet(c)
		case r := <-q.recoveries:
			r.done <- q.recover(r)
		}
		q.look()
	}
}

// look does one round.
func (q *Quorum) look() {
	now := time.Now()
	q.rec.see(q.cfg.Members(), now)
	k, err := q.current()
	switch {
	case errors.Is(err, ErrClosed):
		return // a leader still hands over, on the folder that this would open
	case err != nil:
		q.reopen()
		return
	}
	k.layer.mute(k.store.disk.stalled() > q.cfg.StallLimit)
	q.pace(k, now)
	q.noteEmptied(k)
	q.complain()
	q.report(k, now)
	q.askAround(k, now)
	q.found(k, now)
	if k.leader() == q.cfg.Self {
		q.lead(k, now)
	} else {
		q.recoverIfAbandoned(k)
	}
}

// see takes in what gossip says. Times are by this process's monotonic clock: no
// clock that is set expires anybody.
func (r *reconciler) see(members []member.Member, now time.Time) {
	r.members = make(map[member.ID]member.Member, len(members))
	for _, m := range members {
		r.members[m.ID] = m
		r.failed[m.ID] = m.State == member.Failed
		if here(r.members, m.ID) {
			delete(r.gone, m.ID)
		} else if _, ok := r.gone[m.ID]; !ok {
			r.gone[m.ID] = now
		}
	}
	maps.DeleteFunc(r.failed, func(id member.ID, _ bool) bool { return r.gone[id].IsZero() })
	for id := range r.peers {
		if _, ok := r.members[id]; !ok {
			delete(r.peers, id)
		}
	}
}

// missing is how long the servers of a configuration have not been here.
func (r *reconciler) missing(servers []raft.Server, now time.Time) map[member.ID]time.Duration {
	out := map[member.ID]time.Duration{}
	listed := map[member.ID]bool{}
	for _, s := range servers {
		id := member.ID(s.ID)
		listed[id] = true
		if here(r.members, id) {
			continue
		}
		if _, ok := r.gone[id]; !ok {
			r.gone[id] = now
		}
		out[id] = now.Sub(r.gone[id])
	}
	maps.DeleteFunc(r.gone, func(id member.ID, _ time.Time) bool {
		_, known := r.members[id]
		return !known && !listed[id]
	})
	return out
}

// noteEmptied finds the nodes that say that they have another folder than the one that was
// let in. They are there and cannot vote.
func (q *Quorum) noteEmptied(k *core) {
	var emptied []member.ID
	let := k.incarnations()
	for id, p := range q.rec.peers {
		if said := p.card.Incarnation; said != "" && let[id] != "" && said != let[id] {
			emptied = append(emptied, id)
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.emptied = emptied
}

// electionTime is how long there may be no leader before that is worth a word.
const electionTime = 5 * time.Second

// vacancy times the want of a leader from the first round that saw it. The round before may be long
// ago: the node was at rest, or its machine suspended.
type vacancy struct{ since time.Time }

func (v *vacancy) observe(vacant bool, now time.Time) time.Duration {
	if !vacant {
		v.since = time.Time{}
		return 0
	}
	if v.since.IsZero() {
		v.since = now
	}
	return now.Sub(v.since)
}

// report tells of a new leader, and once of the want of one.
func (q *Quorum) report(k *core, now time.Time) {
	leader := k.leader()
	vacant := q.rec.vacancy.observe(leader == "" && q.rec.members[q.cfg.Self].State != member.Sleeping, now)
	if leader != q.rec.leader && leader != "" {
		q.rec.leader, q.rec.why = leader, ""
		q.cfg.Led(leader, "")
	} else if vacant >= electionTime {
		if why := q.Status().Why; why != q.rec.why {
			q.rec.why, q.rec.leader = why, ""
			q.cfg.Led("", why)
		}
	}
}

// askAround asks nodes who they are, when that may be news.
func (q *Quorum) askAround(k *core, now time.Time) {
	servers, mine, leads := k.servers(), k.store.who().realm, k.leader() == q.cfg.Self
	resting := q.cfg.Activity.State().Resting
	for id, m := range q.rec.members {
		if id == q.cfg.Self || !here(q.rec.members, id) {
			continue
		}
		p := q.rec.peers[id]
		if p == nil {
			p = &peer{asking: make(chan struct{}, 1)}
			q.rec.peers[id] = p
		}
		settled := p.card.realm == mine && slices.ContainsFunc(servers, func(s raft.Server) bool {
			return s.ID == raft.ServerID(id) && (s.Suffrage == raft.Voter || !leads || p.card.caughtUp(k.raft.CommitIndex()))
		})
		every := q.cfg.Heartbeat
		switch behind := k.behind.Load(); {
		case behind != nil && *behind == id: // it acts on this node's card
		case settled, resting && p.card.realm == mine:
			every *= 30
		case leads && len(k.voters()) < VotersMax:
			every /= 8 // its vote waits for what it says
		}
		if now.Sub(p.asked) < every && p.started.Equal(m.Started) {
			continue
		}
		select {
		case p.asking <- struct{}{}:
		default:
			continue // a question is under way
		}
		p.asked, p.started = now, m.Started
		q.own.Go(func() {
			defer func() { <-p.asking }()
			ctx, cancel := context.WithTimeout(q.ctx, q.cfg.rpcLimit())
			defer cancel()
			if _, err := q.ask(ctx, id, request{Kind: kindWho}); err != nil && q.ctx.Err() == nil {
				q.logger.Debug("a node did not identify itself", "peer", id.Short(), "error", err)
			}
		})
	}
}

// meet takes in who a node is and decides what that means for this one.
func (q *Quorum) meet(c card) {
	p := q.rec.peers[c.ID]
	if p == nil {
		if len(q.rec.peers) >= 2*nodesMax || c.ID == q.cfg.Self {
			return
		}
		p = &peer{asking: make(chan struct{}, 1)}
		q.rec.peers[c.ID] = p
	}
	p.card, p.heard = c, time.Now()
	self := q.card()
	if self.Cluster != c.Cluster && q.rec.beingAdmitted(self) {
		return
	}
	sameRealm := !self.waits() && self.realm == c.realm
	switch what, why := resolve(self, c); {
	case what == giveUp:
		if c.SoleVoter == self.ID { // of a generation that this node has forgotten
			q.announceRollback(c.ID, nil)
		}
		q.giveUp(why)
	case abandoned(self, c):
		q.giveUp(fmt.Sprintf("the voters that a quorum needs have joined cluster %s", c.Cluster))
	case sameRealm && c.Behind == self.ID:
		q.continueFor(c.ID)
	case sameRealm:
		q.noticeRollback(self, c)
	}
}

// giveUp sets this node's state aside and waits to be let in by others. The memo
// stays, so that openCore merges the state into the new cluster.
func (q *Quorum) giveUp(why string) {
	k, err := q.current()
	if err != nil {
		return
	}
	q.logger.Warn("this node is replacing its Raft state to join another cluster", "why", why)
	ctx, cancel := context.WithTimeout(q.ctx, 2*q.cfg.rpcLimit()+q.cfg.StallLimit)
	defer cancel()
	err = q.rebuild(ctx, func() error {
		if err := q.writeMemo(k); err != nil {
			return err
		}
		where, err := setAside(q.cfg.Dir, storeFile)
		if err != nil {
			return err
		}
		if m, err := readMemo(q.cfg.Dir); err == nil {
			_ = m.write(where) // a readable copy for the operator
		}
		q.logger.Info("the former Raft state has been set aside", "where", where)
		s, err := openStore(q.cfg.Dir+"/"+storeFile, q.logger, q.cfg.fault)
		if err != nil {
			return err
		}
		defer s.close()
		id := newIdentity(q.cfg.Self)
		id.Lost = true
		return s.become(id)
	})
	if err != nil {
		q.logger.Error("cannot replace the Raft state", "error", err)
	}
}

// rebuild ends the core, changes the folder and starts another core.
func (q *Quorum) rebuild(ctx context.Context, change func() error) error {
	q.mu.Lock()
	k := q.mu.core
	if q.mu.closed {
		q.mu.Unlock()
		return ErrClosed
	}
	if k != nil {
		if shown := k.fsm.shown.Load(); shown.state.ClusterID != "" {
			q.mu.last = shown.state
		}
	}
	q.mu.core, q.mu.broken = nil, fmt.Errorf("it is being rebuilt")
	q.replayed.Store(0)
	q.mu.Unlock()
	var err error
	if k != nil {
		err = k.close(ctx, &q.own)
	}
	if err == nil {
		err = change()
	}
	if err != nil {
		q.setBroken(err)
		return err
	}
	return q.reopen()
}

func (q *Quorum) setBroken(err error) {
	q.mu.Lock()
	q.mu.broken = err
	q.mu.Unlock()
}

// reopen starts a core over the folder as it is.
func (q *Quorum) reopen() error {
	k, err := q.openCore()
	if err != nil {
		q.setBroken(err)
		return err
	}
	q.mu.Lock()
	closed := q.mu.closed
	if !closed {
		q.mu.core, q.mu.broken = k, nil
	}
	q.mu.Unlock()
	q.rec.waits = time.Now()
	if closed {
		return k.close(q.ctx, &q.own)
	}
	poke(q.news)
	return nil
}

// found makes this node's cluster if all wait for somebody to do it.
func (q *Quorum) found(k *core, now time.Time) {
	if id := k.store.who(); id.Cluster != "" || id.Lost {
		q.rec.waits = now
		return
	}
	q.cfg.Activity.Touch() // waiting for admission needs recent cards
	var others []card
	for id := range q.rec.members {
		if id == q.cfg.Self || !here(q.rec.members, id) {
			continue
		}
		p := q.rec.peers[id]
		if p == nil || now.Sub(p.heard) > 4*q.cfg.Heartbeat {
			q.rec.waits = now // somebody may have a cluster and not have said so
			return
		}
		others = append(others, p.card)
	}
	if !founds(q.card(), others) {
		q.rec.waits = now
		return
	}
	if now.Sub(q.rec.waits) < q.cfg.FoundAfter {
		return
	}
	q.logger.Info("all nodes are waiting for admission; this one bootstraps the cluster", "nodes", len(others)+1)
	ctx, cancel := context.WithTimeout(q.ctx, q.cfg.rpcLimit())
	defer cancel()
	err := q.rebuild(ctx, func() error {
		s, err := openFolder(q.cfg, q.logger)
		if err != nil {
			return err
		}
		defer s.close()
		id := s.who()
		if id.Cluster != "" {
			return nil // it was let in meanwhile
		}
		return s.found(id.found(realm{}), nil)
	})
	if err != nil {
		q.logger.Error("cannot bootstrap a cluster", "error", err)
	}
}

// lead makes the next change of membership, if none is under way.
func (q *Quorum) lead(k *core, now time.Time) {
	if q.acting.Load() {
		return
	}
	if term := k.raft.CurrentTerm(); q.replayed.Load() != term {
		q.replay(k, term)
		return
	}
	cards := map[member.ID]card{}
	for id, p := range q.rec.peers {
		if here(q.rec.members, id) && p.card.ID != "" && now.Sub(p.heard) < 60*q.cfg.Heartbeat {
			cards[id] = p.card
		}
	}
	q.mu.RLock()
	leaving := maps.Clone(q.mu.leaving)
	q.mu.RUnlock()
	servers, forGood := k.servers(), map[member.ID]bool{}
	cards[q.cfg.Self] = q.card()
	for _, s := range servers {
		id := member.ID(s.ID)
		forGood[id] = !here(q.rec.members, id) && q.cfg.Gone(id)
	}
	s := plan(planInput{
		self: q.cfg.Self, realm: k.store.who().realm, servers: servers, nodes: k.fsm.shown.Load().nodes,
		members: q.rec.members, cards: cards, gone: q.rec.missing(servers, now), failed: q.rec.failed, forGood: forGood, leaving: leaving, commit: k.raft.CommitIndex(),
		deadAfter: q.cfg.DeadAfter, replaceAfter: q.cfg.ReplaceAfter,
	})
	if s == nil || !q.acting.CompareAndSwap(false, true) {
		return
	}
	q.own.Go(func() {
		defer q.MembersChanged()
		defer q.acting.Store(false)
		q.attempt(k, *s)
	})
}

// attempt makes one change of membership and logs the result. A failure is a warning only
// if this node still leads afterwards: otherwise the new leader plans again.
// Nor is it one if the other node has left meanwhile, as when both are stopped together.
func (q *Quorum) attempt(k *core, s step) {
	ctx, cancel := context.WithTimeout(q.ctx, q.cfg.ChangeLimit)
	defer cancel()
	wasListed := k.lists(s.id)
	err := q.act(ctx, k, s)
	if err == nil {
		q.cfg.Logger.Info("Raft membership: "+string(s.action), "peer", s.id.Short(), "why", s.why)
		return
	}
	running := pause(q.ctx, q.cfg.Heartbeat) // a transfer of leadership ends meanwhile
	if running && k.leader() == q.cfg.Self && (!wasListed || k.lists(s.id)) {
		q.logger.Warn("cannot "+string(s.action)+" a node", "peer", s.id.Short(), "error", err)
	}
}

// replay makes sure that a new leader's state machine has all that was agreed, before
// the leader decides anything by it.
func (q *Quorum) replay(k *core, term uint64) {
	if !q.acting.CompareAndSwap(false, true) {
		return
	}
	q.own.Go(func() {
		defer q.MembersChanged()
		defer q.acting.Store(false)
		ctx, cancel := context.WithTimeout(q.ctx, q.cfg.ChangeLimit)
		defer cancel()
		err := k.await(ctx, func() raft.Future { return k.raft.Barrier(q.cfg.rpcLimit()) })
		if err == nil && k.raft.CurrentTerm() == term {
			q.replayed.Store(term)
		} else {
			pause(q.ctx, q.cfg.tick())
		}
	})
}

// act makes one change of membership.
func (q *Quorum) act(ctx context.Context, k *core, s step) error {
	id, addr, limit := raft.ServerID(s.id), raft.ServerAddress(s.id), q.cfg.rpcLimit()
	switch s.action {
	case actRemove:
		return q.remove(ctx, k, s.id, s.temporary)
	case actLetIn:
		return q.propose(ctx, k, command{Version: commandVersion, ID: token(), Node: &nodeCommand{ID: s.id, Incarnation: s.incarnation}})
	case actAdd:
		return k.await(ctx, func() raft.Future { return k.raft.AddNonvoter(id, addr, 0, limit) })
	case actHandOver:
		// With an outdated card of this node, the successor might hand the leadership back.
		if _, err := q.ask(ctx, s.id, request{Kind: kindWho}); err != nil {
			return err
		}
		if !pause(ctx, q.cfg.tick()) { // Raft never answers a transfer that it gets while it shuts down
			return ctx.Err()
		}
		return k.await(ctx, func() raft.Future { return k.raft.LeadershipTransferToServer(id, addr) })
	case actPromote:
		return k.await(ctx, func() raft.Future { return k.raft.AddVoter(id, addr, 0, limit) })
	default:
		return q.demote(ctx, k, s)
	}
}
