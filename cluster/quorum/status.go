package quorum

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

// Status is how agreement stands, as seen from this node.
type Status struct {
	ClusterID  string // "": this node belongs to none yet
	Generation uint64
	Leader     member.ID   // "": nobody, as far as this node knows
	Voters     []member.ID // sorted
	Others     []member.ID // that follow without a vote; sorted
	HasQuorum  bool        // changes can be made
	Why        string      // a sentence with cause and remedy, if they cannot
	Term       uint64
	Problems   []string // sentences about other clusters that were met, merges, rollbacks and the disk
}

// Counts tells whether the agreement reckons with a node: it votes, or follows because
// enough others do.
func (s Status) Counts(id member.ID) bool {
	return slices.Contains(s.Voters, id) || len(s.Voters) >= votersFor(len(s.Voters)+len(s.Others)) && slices.Contains(s.Others, id)
}

// Status waits for no disk, no peer and no leader.
func (q *Quorum) Status() Status {
	q.mu.RLock()
	k, broken, problems := q.mu.core, q.mu.broken, q.mu.problems
	q.mu.RUnlock()
	if dropped := q.merges.dropped(); dropped != "" {
		problems = append(slices.Clone(problems), dropped)
	}
	if rollback := q.rollbackReport(); rollback != "" {
		problems = append(slices.Clone(problems), rollback)
	}
	out := Status{Problems: sortedSet(problems)}
	if k == nil {
		out.Why = fmt.Sprintf("the cluster's state cannot be opened: %v", broken)
		return out
	}
	id := k.store.who()
	out.ClusterID, out.Generation, out.Term = id.Cluster, id.Generation, k.raft.CurrentTerm()
	out.Leader = k.leader()
	for _, s := range k.servers() {
		if s.Suffrage == raft.Voter {
			out.Voters = append(out.Voters, member.ID(s.ID))
		} else {
			out.Others = append(out.Others, member.ID(s.ID))
		}
	}
	out.Voters, out.Others = sortedSet(out.Voters), sortedSet(out.Others)
	trouble := k.store.trouble(q.cfg.StallLimit)
	if trouble != "" {
		out.Problems = append(out.Problems, trouble)
	}
	switch {
	case trouble != "" && (out.Leader == "" || out.Leader == q.cfg.Self):
		out.Why = trouble
	case out.Leader != "":
		out.HasQuorum = true
	default:
		out.Why = q.leaderless(out).Why
	}
	return out
}

// noQuorum is why there is no leader. Without patience it is nil as long as the
// voters may still be electing one.
func (q *Quorum) noQuorum(impatient bool) error {
	s := q.Status()
	if s.HasQuorum {
		return nil
	}
	e := q.leaderless(s)
	if s.Why != "" {
		e.Why = s.Why
	}
	if known := e.Voters == 0 || e.Alive <= e.Voters/2; known || impatient {
		return e
	}
	return nil
}

// leaderless counts who is there.
func (q *Quorum) leaderless(s Status) *NoQuorumError {
	members := q.cfg.membersByID()
	q.mu.RLock()
	emptied := q.mu.emptied
	q.mu.RUnlock()
	e := &NoQuorumError{Voters: len(s.Voters)}
	var asleep []member.ID
	var without []member.ID // voters that are here and lost their folder
	for _, id := range s.Voters {
		switch {
		case id != q.cfg.Self && here(members, id) && slices.Contains(emptied, id):
			without = append(without, id)
			e.Missing = append(e.Missing, id)
		case id == q.cfg.Self || here(members, id):
			e.Alive++
		case members[id].State == member.Sleeping:
			asleep = append(asleep, id)
			e.Missing = append(e.Missing, id)
		default:
			e.Missing = append(e.Missing, id)
			if _, seen := members[id]; !seen && q.cfg.Remembered != nil {
				members[id] = member.Member{Name: q.cfg.Remembered(id)}
			}
		}
	}
	switch {
	case s.ClusterID == "" || e.Voters == 0:
		e.Why = "this node has not been admitted to a cluster yet and is waiting for a reachable member; if none is left, `tandem cluster recover` makes this node a cluster of one"
	case e.Voters-len(without) <= e.Voters/2: // whoever comes back
		e.Why = fmt.Sprintf("no quorum: %d of %d voters, because %s lost the Raft state; serving continues, but changes are blocked until `tandem cluster recover` makes this node a cluster of one, which the others join",
			e.Alive, e.Voters, names(without, members))
	case e.Alive <= e.Voters/2 && e.Alive+len(asleep) > e.Voters/2:
		e.Why = fmt.Sprintf("no quorum: %d of %d voters are awake; a change wakes %s", e.Alive, e.Voters, names(asleep, members))
	case e.Alive <= e.Voters/2:
		e.Why = fmt.Sprintf("no quorum: %d of %d voters, missing %s; serving continues, but changes are blocked until they return. If they are permanently lost, `tandem cluster recover` makes this node a cluster of one",
			e.Alive, e.Voters, names(e.Missing, members))
	default:
		e.Why = fmt.Sprintf("no leader at the moment: %d of %d voters are reachable and an election is in progress", e.Alive, e.Voters)
	}
	return e
}

// here tells whether a node is seen to answer.
func here(members map[member.ID]member.Member, id member.ID) bool {
	return presence.Of(members[id].State).Votes
}
