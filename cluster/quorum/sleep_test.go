package quorum

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

func TestASleeperLosesItsVoteUnlessItIsNeeded(t *testing.T) {
	for third, removed := range map[member.State]bool{member.Alive: true, member.Sleeping: true, member.Left: false} {
		in := planInput{self: nodeID(1), nodes: map[member.ID]string{}, members: map[member.ID]member.Member{},
			gone: map[member.ID]time.Duration{nodeID(2): time.Hour}, deadAfter: time.Minute}
		for i, state := range []member.State{member.Alive, member.Sleeping, third} {
			id := nodeID(i + 1)
			in.nodes[id], in.members[id] = "i", member.Member{ID: id, State: state}
			in.servers = append(in.servers, raft.Server{ID: raft.ServerID(id), Suffrage: raft.Voter})
		}
		if s := plan(in); (s != nil) != removed || removed && (s.action != actRemove || s.id != nodeID(2) || s.temporary) {
			t.Errorf("beside a voter that is %s: %+v", third, s)
		}
	}
}

func TestASuspendIsNoTimeWithoutALeader(t *testing.T) {
	var v vacancy
	for _, round := range []struct {
		at     time.Duration
		vacant bool
		want   time.Duration
	}{{0, false, 0}, {time.Hour, true, 0}, {time.Hour + time.Second, true, time.Second}, {2 * time.Hour, false, 0}, {3 * time.Hour, true, 0}} {
		if got := v.observe(round.vacant, time.Unix(0, 0).Add(round.at)); got != round.want {
			t.Errorf("at %v: %v without a leader, want %v", round.at, got, round.want)
		}
	}
}
