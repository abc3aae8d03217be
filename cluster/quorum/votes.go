package quorum

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

// votersFor is how many of some nodes should vote. An even number survives no more losses than
// the odd one below it, and has one more node that can fail.
func votersFor(nodes int) int {
	n := min(nodes, VotersMax)
	return n - (n+1)%2
}

// planVotes keeps the number of voters odd, and gives the votes to the nodes that stay on. A vote
// moves in two steps: its new holder is promoted, and the even count then demotes the worst voter.
func planVotes(in planInput) *step {
	voters, ready := votersOf(in.servers), in.readyToVote()
	slices.SortFunc(voters, in.compareAsVoters)
	slices.SortFunc(ready, in.compareAsVoters)
	if len(voters) == 0 {
		return nil
	}
	worst, wanted := voters[len(voters)-1], votersFor(len(voters)+len(ready))
	stopped := !here(in.members, worst) && !in.failed[worst]
	longGone := in.gone[worst] > 0 && in.gone[worst] >= in.replaceAfter
	count := fmt.Sprintf("there are %d voters", len(voters))
	switch {
	case worst != in.self && (stopped || longGone) && len(ready) > 0:
		return &step{action: actDemote, id: worst, voters: len(voters), why: "it has been gone for " + in.gone[worst].Round(time.Second).String() + " and another can vote"}
	case len(voters) < wanted:
		return &step{action: actPromote, id: ready[0], why: count}
	case len(voters) > wanted && worst == in.self:
		return &step{action: actHandOver, id: voters[0], why: count}
	case len(voters) > wanted:
		return &step{action: actDemote, id: worst, voters: len(voters), why: count}
	case len(ready) > 0 && in.shouldReplace(ready[0], worst):
		return &step{action: actPromote, id: ready[0], why: "it is more likely to stay on than " + worst.Short()}
	}
	return nil
}

// readyToVote lists the followers without a vote that have caught up.
func (in planInput) readyToVote() (ready []member.ID) {
	for _, s := range in.servers {
		id := member.ID(s.ID)
		c := in.cards[id]
		admitted := c.realm == in.realm && c.Incarnation == in.nodes[id]
		if s.Suffrage != raft.Voter && here(in.members, id) && !in.departs(id) && admitted && c.caughtUp(in.commit) {
			ready = append(ready, id)
		}
	}
	return ready
}

func (c card) caughtUp(commit uint64) bool { return c.MayVote && c.Applied+lagMax >= commit }

// departs reports whether a node is about to stop or to sleep.
func (in planInput) departs(id member.ID) bool {
	m := in.members[id]
	started, asked := in.leaving[id]
	return m.State == member.Sleeping || in.cards[id].Leaving || asked && started.Equal(m.Started)
}

// shouldReplace is false for a draining candidate, which may be shutting down.
func (in planInput) shouldReplace(candidate, voter member.ID) bool {
	_, known := in.cards[voter]
	steadier := known && in.cards[candidate].Steadiness > in.cards[voter].Steadiness
	return in.departs(voter) || steadier && in.members[candidate].Serves()
}

// compareAsVoters puts the better voter first.
func (in planInput) compareAsVoters(a, b member.ID) int {
	merits := func(id member.ID) []int {
		present := id == in.self || here(in.members, id)
		return []int{one(present), one(!in.departs(id)), one(in.members[id].Serves()), in.cards[id].Steadiness, one(id == in.self)}
	}
	return cmp.Or(slices.Compare(merits(b), merits(a)), cmp.Compare(in.gone[a], in.gone[b]), cmp.Compare(a, b))
}

func one(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

// demote takes turns with removals, and does nothing after one that its plan did not see. Nodes
// that stop together would otherwise leave fewer than retainedVoters.
func (q *Quorum) demote(ctx context.Context, k *core, s step) error {
	select {
	case q.removing <- struct{}{}:
		defer func() { <-q.removing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if len(k.voters()) != s.voters {
		return nil
	}
	return k.await(ctx, func() raft.Future { return k.raft.DemoteVoter(raft.ServerID(s.id), 0, q.cfg.rpcLimit()) })
}

// hasSuccessor reports whether another node of the configuration could take this one's vote.
func (q *Quorum) hasSuccessor(k *core) bool {
	members := q.cfg.membersByID()
	return slices.ContainsFunc(k.servers(), func(s raft.Server) bool {
		return member.ID(s.ID) != q.cfg.Self && here(members, member.ID(s.ID))
	})
}

// recoverIfAbandoned begins a new generation once the voters that a majority needs are known to be
// gone for good. Of the remaining nodes, the one with the newest state does it.
func (q *Quorum) recoverIfAbandoned(k *core) {
	voters := k.voters()
	remaining := slices.DeleteFunc(slices.Clone(voters), func(id member.ID) bool { return q.cfg.Gone(id) || q.lostItsLog(k, id) })
	majorityCanReturn := len(remaining) > len(voters)/2
	if len(voters) == 0 || majorityCanReturn || q.rec.vacancy.since.IsZero() || time.Since(q.rec.vacancy.since) < electionTime {
		return
	}
	self := q.card()
	for id, p := range q.rec.peers {
		ahead := cmp.Or(cmp.Compare(p.card.Changes, self.Changes), cmp.Compare(self.ID, id)) > 0
		if here(q.rec.members, id) && p.card.realm == self.realm && ahead {
			return
		}
	}
	q.logger.Warn("a majority of the voters was removed, reinstalled or restored; this node continues the cluster from its own state")
	q.startGenerationNow()
}

// lostItsLog reports whether a voter runs without the log that it was admitted with, and has no
// working cluster to join instead.
func (q *Quorum) lostItsLog(k *core, id member.ID) bool {
	p := q.rec.peers[id]
	if p == nil || !here(q.rec.members, id) || time.Since(p.heard) > 4*q.cfg.Heartbeat {
		return false
	}
	admitted := k.incarnations()[id]
	replaced := admitted != p.card.Incarnation && p.card.realm != k.store.who().realm
	fromBeforeAdmission := admitted == p.card.Incarnation && !p.card.MayVote // it got its vote only after that was set
	if admitted == "" || !replaced && !fromBeforeAdmission {
		return false
	}
	for other, p := range q.rec.peers {
		if here(q.rec.members, other) && p.card.Leader != "" && len(p.card.Voters) > 1 {
			return false
		}
	}
	return true
}
