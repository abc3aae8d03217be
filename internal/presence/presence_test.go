package presence

import (
	"testing"

	"tandem/cluster/member"
)

func TestStatus(t *testing.T) {
	for evidence, want := range map[Evidence]member.State{
		{Gossip: member.Alive}:                  member.Alive,
		{Gossip: member.Alive, Announced: true}: member.Sleeping,
		{Gossip: member.Draining}:               member.Draining,
		{Gossip: member.Failed}:                 member.Failed,
		{Gossip: member.Failed, Presumed: true}: member.Sleeping,
		{Gossip: member.Left, Announced: true}:  member.Sleeping,
		{Presumed: true}:                        member.Sleeping,
		{}:                                      member.Left,
	} {
		if got := evidence.Status(); got != want {
			t.Errorf("%+v: got %q, want %q", evidence, got, want)
		}
	}
}

func TestTableAgreesWithMember(t *testing.T) {
	for _, status := range []member.State{member.Alive, member.Draining, member.Sleeping, member.Failed, member.Left, ""} {
		m, can := member.Member{State: status}, Of(status)
		if m.Serves() != can.TakesRequests || m.Available() != (can.TakesRequests || can.CanBeWoken) {
			t.Errorf("%q: Serves %v and Available %v contradict %+v", status, m.Serves(), m.Available(), can)
		}
	}
}
