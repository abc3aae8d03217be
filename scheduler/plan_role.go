package scheduler

import "tandem/cluster/member"

// OwnRole is the role that a node takes by itself: its owner's word, else what the last
// plan says, unless nobody is left to do the other part, or this node cannot do its own.
// It needs no leader.
//
// others are the other nodes as members see them, with the roles that plan gives them;
// measured says that this node knows its own rates.
func OwnRole(self member.ID, fixed member.Role, plan map[member.ID]member.Role, others []member.Member, measured bool) (role member.Role, why string) {
	if fixed != "" {
		return fixed, "set by --role"
	}
	role, planned := plan[self]
	if !planned || role == member.Hybrid {
		return member.Hybrid, "the plan assigns no other role"
	}
	if !measured {
		return member.Hybrid, "self-benchmark pending"
	}
	partner := member.Decode
	if role == member.Decode {
		partner = member.Prefill
	}
	for _, m := range others {
		if m.ID != self && m.Serves() && (plan[m.ID] == partner || m.Role == partner && plan[m.ID] == "") {
			return role, "assigned by the plan"
		}
	}
	return member.Hybrid, "no node with the complementary role remains"
}
