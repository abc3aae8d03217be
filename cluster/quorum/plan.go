package quorum

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

// planInput is all that a leader's decision about membership depends on.
type planInput struct {
	self    member.ID
	realm   realm
	servers []raft.Server
	nodes   map[member.ID]string // incarnations that were let in
	members map[member.ID]member.Member
	cards   map[member.ID]card
	gone    map[member.ID]time.Duration // how long a node has not been here
	failed  map[member.ID]bool          // of those, the ones that were seen to fail
	leaving map[member.ID]time.Time
	forGood map[member.ID]bool // of those, the ones that were removed or reinstalled
	commit  uint64

	deadAfter, replaceAfter time.Duration
}

type action string

const (
	actRemove   action = "remove"
	actLetIn    action = "let in"
	actAdd      action = "add"
	actPromote  action = "give a vote to"
	actDemote   action = "take the vote of"
	actHandOver action = "hand the leadership to"
)

// step is one change of membership.
type step struct {
	action      action
	id          member.ID
	incarnation string // of actLetIn
	voters      int    // of actDemote: how many there were
	temporary   bool   // of actRemove: the node was stopped and may return
	why         string
}

// lagMax is how many entries a node may be behind when it gets its vote: one that
// votes and lacks the log would hold up every change.
const lagMax = 64

// plan is the next change of membership that a leader should make, one at a time, or
// nil. What frees a majority from a node that is gone comes before what adds one.
func plan(in planInput) *step {
	for _, next := range []func(planInput) *step{planRemovals, planAdditions, planVotes} {
		if s := next(in); s != nil {
			return s
		}
	}
	return nil
}

func planRemovals(in planInput) *step {
	for _, s := range in.servers {
		id := member.ID(s.ID)
		if id == in.self {
			continue
		}
		m, known := in.members[id]
		c, heard := in.cards[id]
		stopped := !here(in.members, id) && !in.failed[id]
		switch {
		case in.forGood[id]:
			return &step{action: actRemove, id: id, why: "it was removed or reinstalled"}
		case m.State == member.Sleeping && dispensable(in, id):
			return &step{action: actRemove, id: id, why: "it sleeps"}
		case m.State == member.Sleeping: // a change wakes it
			continue
		case stopped && retainsVote(votersOf(in.servers), id):
			continue
		case known && m.State == member.Left:
			return &step{action: actRemove, id: id, temporary: true, why: "it left"}
		case in.gone[id] >= in.deadAfter:
			return &step{action: actRemove, id: id, temporary: stopped, why: fmt.Sprintf("it has been gone for %s", in.gone[id].Round(time.Second))}
		case in.nodes[id] == "":
			return &step{action: actRemove, id: id, why: "the identity of its Raft store is unknown"}
		case heard && here(in.members, id) && c.Incarnation != in.nodes[id]:
			return &step{action: actRemove, id: id, why: "it lost its Raft state and is being readmitted"}
		}
	}
	return nil
}

// dispensable reports whether the other voters have a majority that is here or can be woken.
func dispensable(in planInput, id member.ID) bool {
	others, available := 0, 0
	for _, voter := range votersOf(in.servers) {
		if voter == id {
			continue
		}
		if others++; voter == in.self || here(in.members, voter) || in.members[voter].State == member.Sleeping {
			available++
		}
	}
	return available > others/2
}

func planAdditions(in planInput) *step {
	if len(in.servers) >= nodesMax {
		return nil
	}
	for _, id := range sortedIDs(in.members) {
		m, c := in.members[id], in.cards[id]
		started, left := in.leaving[id]
		listed := slices.ContainsFunc(in.servers, func(s raft.Server) bool { return s.ID == raft.ServerID(id) })
		if id == in.self || listed || !here(in.members, id) || left && started.Equal(m.Started) {
			continue
		}
		if c.ID == "" || !c.waits() && c.realm != in.realm {
			continue // nothing was heard of it, or it has yet to give up what it has
		}
		if in.nodes[id] != c.Incarnation {
			return &step{action: actLetIn, id: id, incarnation: c.Incarnation, why: "it joined"}
		}
		return &step{action: actAdd, id: id, why: "it joined"}
	}
	return nil
}

func sortedIDs[V any](m map[member.ID]V) []member.ID {
	out := make([]member.ID, 0, len(m))
	for id := range m {
		out = append(out, id)
	}
	slices.Sort(out)
	return out
}
