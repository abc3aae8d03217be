package quorum

import (
	"fmt"
	"slices"

	"tandem/cluster/member"
)

// splitProblem describes two clusters of several voters each that share a network.
func splitProblem(self, other card, members map[member.ID]member.Member) string {
	describe := func(c card) string {
		leader := "no leader"
		if c.Leader != "" {
			leader = "leader " + names([]member.ID{c.Leader}, members)
		}
		return fmt.Sprintf("%s (%s; voters %s)", c.Cluster, leader, names(c.Voters, members))
	}
	return fmt.Sprintf("split cluster: this node is in cluster %s, other nodes are in cluster %s. The two are not merged automatically, and a change applies to one side only. "+
		"To merge them, stop all nodes of one side, delete raft/%s in their data directories and start them again; settings that conflict are reported, the rest is carried over",
		describe(self), describe(other), storeFile)
}

// abandoned reports whether this node's cluster can never have a quorum again, because
// too many of its voters have moved to the other, working cluster.
func abandoned(self, other card) bool {
	if self.waits() || self.Cluster == other.Cluster || self.Leader != "" || other.Leader == "" || len(other.Voters) < 2 {
		return false
	}
	remaining := 0
	for _, id := range self.Voters {
		if id == self.ID || !slices.Contains(other.Voters, id) {
			remaining++
		}
	}
	// A configuration may be stale, so only a voter that has itself moved is believed.
	return slices.Contains(self.Voters, other.ID) && remaining <= len(self.Voters)/2
}

// beingAdmitted reports whether this node is still catching up with a cluster that has a
// leader. Its list of voters is then incomplete, and would make it yield to any other.
func (r *reconciler) beingAdmitted(self card) bool {
	if self.MayVote {
		return false
	}
	for id, p := range r.peers {
		if here(r.members, id) && p.card.realm == self.realm && p.card.Leader != "" {
			return true
		}
	}
	return false
}

// complain updates the problems that other nodes' cards reveal: one for each foreign
// cluster, what their merges dropped, and their rollbacks.
func (q *Quorum) complain() {
	self := q.card()
	var splits, reported []string
	seen := map[realm]bool{}
	for _, id := range sortedIDs(q.rec.peers) {
		c := q.rec.peers[id].card
		if !here(q.rec.members, id) {
			continue
		}
		if c.Dropped != "" {
			reported = append(reported, c.Dropped)
		}
		if c.RolledBack != "" {
			reported = append(reported, c.RolledBack)
		}
		what, why := resolve(self, c)
		if what != stuck || seen[c.realm] {
			continue
		}
		seen[c.realm] = true
		if len(self.Voters) > 1 && len(c.Voters) > 1 {
			why = splitProblem(self, c, q.rec.members) // with the nodes' names
		}
		splits = append(splits, why)
		q.logger.Warn("two clusters met", "peer", id.Short(), "problem", why)
	}
	q.mu.Lock()
	q.mu.problems = slices.Concat(splits, reported)
	q.mu.Unlock()
}
